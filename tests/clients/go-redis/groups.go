package main

import (
	"fmt"
	"io"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
)

// writeToGroups works and reports as groups.py describes. Usage: go-redis groups PORT
func writeToGroups(port string) {
	address := "127.0.0.1:" + port
	go keepWriting("go-redis", redis.NewClient(&redis.Options{Addr: address}))
	go keepWriting("go-redis-cluster", redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{address}}))
	must(io.ReadAll(os.Stdin))
}

func keepWriting(name string, r redis.Cmdable) {
	for number := 0; ; number++ {
		key := fmt.Sprint(name, ":", number)
		read, err := r.Set(ctx, key, key, 0).Result()
		if err == nil {
			fmt.Println(key, "written")
			read, err = r.Get(ctx, key).Result()
		}
		if err == nil || err == redis.Nil {
			fmt.Println(key, "read", read)
		} else {
			fmt.Printf("%s error %q\n", key, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
}
