// The load of ../src/main.rs with redsync: `redsync KEY CLIENTS RUN HOLD PAUSE ADDRESS…`.
package main

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	goredislib "github.com/redis/go-redis/v9"
)

func number(position int) int {
	value, err := strconv.Atoi(os.Args[position])
	if err != nil {
		panic(err)
	}
	return value
}

func milliseconds(position int) time.Duration {
	return time.Duration(number(position)) * time.Millisecond
}

func main() {
	run, hold, pause := milliseconds(3), milliseconds(4), milliseconds(5)
	var lines strings.Builder
	var writing sync.Mutex
	began := time.Now()
	for client := range number(2) {
		var pools []redis.Pool
		for _, address := range os.Args[6:] {
			pools = append(pools, goredis.NewPool(goredislib.NewClient(&goredislib.Options{Addr: address})))
		}
		lock := redsync.New(pools...).NewMutex(os.Args[1], redsync.WithExpiry(10*time.Second))
		go func() {
			for {
				if lock.Lock() == nil {
					granted := time.Since(began)
					time.Sleep(hold)
					writing.Lock()
					fmt.Fprintln(&lines, client, granted.Microseconds(), time.Since(began).Microseconds())
					writing.Unlock()
					// A failed release shows as a late next grant.
					_, _ = lock.Unlock()
				}
				time.Sleep(pause)
			}
		}()
	}
	time.Sleep(run)
	writing.Lock()
	fmt.Print(lines.String())
}
