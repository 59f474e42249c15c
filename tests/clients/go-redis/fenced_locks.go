package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"holdfast/examples/fencedlock"
)

// connectForLocks makes a client without retries of its own, so that the lock sees every error.
func connectForLocks(ports []string) *redis.Client {
	if len(ports) == 1 {
		port, hasTLS := strings.CutPrefix(ports[0], "tls:")
		// The default size of the pool follows the number of cores.
		options := redis.Options{Addr: "127.0.0.1:" + port, MaxRetries: -1, ContextTimeoutEnabled: true, PoolSize: 8}
		if hasTLS {
			options.TLSConfig = &tls.Config{}
		}
		return redis.NewClient(&options)
	}
	options := redis.FailoverOptions{MasterName: "mymaster", MaxRetries: -1, ContextTimeoutEnabled: true}
	for _, port := range ports {
		options.SentinelAddrs = append(options.SentinelAddrs, "127.0.0.1:"+port)
	}
	return redis.NewFailoverClient(&options)
}

// crowd lets a goroutine take each key once, all at the same time. It returns how many have got theirs.
func crowd(client *redis.Client, keys []string, ttl, limit time.Duration) int32 {
	wait, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	var granted atomic.Int32
	var requests sync.WaitGroup
	for _, key := range keys {
		requests.Go(func() {
			if lock, err := fencedlock.Acquire(wait, client, key, ttl); err == nil {
				time.Sleep(5 * time.Millisecond)
				if lock.Release() == nil {
					granted.Add(1)
				}
			}
		})
	}
	requests.Wait()
	return granted.Load()
}

func milliseconds(number string) time.Duration {
	return time.Duration(must(strconv.Atoi(number))) * time.Millisecond
}

// holdLocks runs examples/go for fenced_locks.py, which describes the requests. Usage: go-redis locks
func holdLocks() {
	locks, clients := map[string]*fencedlock.Lock{}, map[string]*redis.Client{}
	for requests := bufio.NewScanner(os.Stdin); requests.Scan(); {
		words := strings.Fields(requests.Text())
		if len(words) > 2 && clients[words[2]] == nil {
			clients[words[2]] = connectForLocks(strings.Split(words[2], ","))
		}
		switch key := words[1]; words[0] {
		case "crowd":
			fmt.Println(crowd(clients[words[2]], strings.Split(key, ","), milliseconds(words[3]), milliseconds(words[4])))
		case "acquire":
			wait, cancel := context.WithTimeout(ctx, milliseconds(words[4]))
			lock, err := fencedlock.Acquire(wait, clients[words[2]], key, milliseconds(words[3]))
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
