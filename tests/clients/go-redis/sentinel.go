package main

import (
	"bufio"
	"fmt"
	"os"

	"github.com/redis/go-redis/v9"
)

// followLeader answers the questions of sentinel.py. Usage: go-redis sentinel PORT…
func followLeader(ports []string) {
	options := redis.FailoverOptions{MasterName: "mymaster"}
	for _, port := range ports {
		options.SentinelAddrs = append(options.SentinelAddrs, "127.0.0.1:"+port)
	}
	r := redis.NewFailoverClient(&options)
	defer r.Close()
	for questions := bufio.NewScanner(os.Stdin); questions.Scan(); {
		var key, value string
		must(fmt.Sscan(questions.Text(), &key, &value))
		if err := r.Set(ctx, key, value, 0).Err(); err != nil {
			fmt.Printf("%q\n", err)
		} else {
			fmt.Println(r.InfoMap(ctx, "server").Item("Server", "tcp_port"))
		}
	}
}
