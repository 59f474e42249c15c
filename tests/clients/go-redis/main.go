// go-redis doing ordinary work. Usage: go-redis PORT [DIR], where DIR has certificates for TLS.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"
)

var ctx = context.Background()

func check(name string, got, want any) {
	if !reflect.DeepEqual(got, want) {
		fail(name, fmt.Errorf("got %#v, expected %#v", got, want))
	}
}

func fail(name string, err error) {
	fmt.Printf("go-redis: %s: %v\n", name, err)
	os.Exit(1)
}

// must returns a value without its error, which ends the program.
func must[T any](value T, err error) T {
	if err != nil {
		fail("an error", err)
	}
	return value
}

// encryption reads the certificates. It returns nil, for no TLS, if dir is empty.
func encryption(dir string) *tls.Config {
	if dir == "" {
		return nil
	}
	file := func(name string) string { return filepath.Join(dir, name) }
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(file("ca.pem"))))
	pair := must(tls.LoadX509KeyPair(file("cert.pem"), file("key.pem")))
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}, ServerName: "localhost"}
}

func main() {
	if os.Args[1] == "sentinel" {
		followLeader(os.Args[2:])
		return
	}
	if os.Args[1] == "groups" {
		writeToGroups(os.Args[2])
		return
	}
	if os.Args[1] == "locks" {
		holdLocks()
		return
	}
	dir := ""
	if len(os.Args) > 2 {
		dir = os.Args[2]
	}
	address := "127.0.0.1:" + os.Args[1]
	r := redis.NewClient(&redis.Options{Addr: address, TLSConfig: encryption(dir)})
	defer r.Close()
	must(r.FlushAll(ctx).Result())

	check("set", must(r.Set(ctx, "k", "v", time.Minute).Result()), "OK")
	check("get", must(r.Get(ctx, "k").Result()), "v")
	_, err := r.Get(ctx, "nosuch").Result()
	check("nil", errors.Is(err, redis.Nil), true)
	check("set nx", must(r.SetNX(ctx, "k", "w", 0).Result()), false)
	big := strings.Repeat("x", 8<<20)
	must(r.Set(ctx, "big", big, 0).Result())
	check("8 MiB", must(r.Get(ctx, "big").Result()) == big, true)

	must(r.HSet(ctx, "h", "a", 1, "b", 2).Result())
	check("hash", must(r.HGetAll(ctx, "h").Result()), map[string]string{"a": "1", "b": "2"})
	must(r.ZAdd(ctx, "z", redis.Z{Score: 2, Member: "b"}, redis.Z{Score: 1, Member: "a"}).Result())
	check("sorted set", must(r.ZRange(ctx, "z", 0, -1).Result()), []string{"a", "b"})

	counts := must(r.Pipelined(ctx, func(pipe redis.Pipeliner) error {
		for range 1000 {
			pipe.Incr(ctx, "n")
		}
		return nil
	}))
	check("pipeline", counts[999].(*redis.IntCmd).Val(), int64(1000))
	err = r.Watch(ctx, func(tx *redis.Tx) error {
		must(r.Incr(ctx, "n").Result())
		_, err := tx.TxPipelined(ctx, func(pipe redis.Pipeliner) error {
			pipe.Set(ctx, "n", 0, 0)
			return nil
		})
		return err
	}, "n")
	check("watch", errors.Is(err, redis.TxFailedErr), true)

	release := redis.NewScript(`if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0`)
	check("script", must(release.Run(ctx, r, []string{"k"}, "v").Int()), 1)

	messages := r.Subscribe(ctx, "news")
	must(messages.Receive(ctx))
	check("publish", must(r.Publish(ctx, "news", "hello").Result()), int64(1))
	check("message", must(messages.ReceiveMessage(ctx)).Payload, "hello")
	messages.Close()

	popped := make(chan []string)
	go func() { popped <- must(r.BLPop(ctx, 20*time.Second, "q").Result()) }()
	must(r.RPush(ctx, "q", "job").Result())
	check("blpop", <-popped, []string{"q", "job"})

	_, err = r.Incr(ctx, "big").Result()
	check("error text", err.Error(), "ERR value is not an integer or out of range")
	fmt.Println("go-redis: ok")
}
