package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
	"holdfast/examples/fencedlock"
)

// connectForLocks makes a client without retries of its own, so that the lock sees every error.
func connectForLocks(ports []string) *redis.Client {
	if len(ports) == 1 {
		return redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + ports[0], MaxRetries: -1, ContextTimeoutEnabled: true})
	}
	options := redis.FailoverOptions{MasterName: "mymaster", MaxRetries: -1, ContextTimeoutEnabled: true}
	for _, port := range ports {
		options.SentinelAddrs = append(options.SentinelAddrs, "127.0.0.1:"+port)
	}
	return redis.NewFailoverClient(&options)
}

// holdLocks runs examples/go for fenced_locks.py, which describes the requests. Usage: go-redis locks
func holdLocks() {
	locks, clients := map[string]*fencedlock.Lock{}, map[string]*redis.Client{}
	for requests := bufio.NewScanner(os.Stdin); requests.Scan(); {
		words := strings.Fields(requests.Text())
		switch key := words[1]; words[0] {
		case "acquire":
			if clients[words[2]] == nil {
				clients[words[2]] = connectForLocks(strings.Split(words[2], ","))
			}
			wait, cancel := context.WithTimeout(ctx, must(time.ParseDuration(words[4]+"ms")))
			lock, err := fencedlock.Acquire(wait, clients[words[2]], key, must(time.ParseDuration(words[3]+"ms")))
			cancel()
			if err != nil {
				fmt.Printf("error %q\n", err)
				continue
			}
			locks[key] = lock
			fmt.Println(lock.Token)
		case "release":
			fmt.Println(locks[key].Release() == nil)
		case "lost":
			fmt.Println(errors.Is(context.Cause(locks[key].Context()), fencedlock.ErrLost))
		case "remaining":
			fmt.Println(locks[key].Remaining().Milliseconds())
		}
	}
}
