// rueidis and Centrifuge with their default options, on nodes that each present themselves as one Redis.
// Usage: standalone ADDRESS ADDRESS, with two nodes of one cluster.
package main

import (
	"context"
	"fmt"
	"os"
	"reflect"
	"time"

	"github.com/centrifugal/centrifuge"
	"github.com/redis/rueidis"
)

var ctx = context.Background()

func fail(name string, err error) {
	fmt.Printf("%s: %v\n", name, err)
	os.Exit(1)
}

func check(name string, got, want any) {
	if !reflect.DeepEqual(got, want) {
		fail(name, fmt.Errorf("got %#v, expected %#v", got, want))
	}
}

// must returns a value without its error, which ends the program.
func must[T any](value T, err error) T {
	succeed(err)
	return value
}

func succeed(err error) {
	if err != nil {
		fail("an error", err)
	}
}

func waitUntil(name string, isDone func() bool) {
	for end := time.Now().Add(time.Minute); !isDone(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			fail(name, fmt.Errorf("not within a minute"))
		}
	}
}

func checkRueidis(here, there string) {
	connect := func(address string) rueidis.Client {
		return must(rueidis.NewClient(rueidis.ClientOption{InitAddress: []string{address}}))
	}
	r, other := connect(here), connect(there)
	defer r.Close()
	defer other.Close()
	check("rueidis: mode", r.Mode(), rueidis.ClientModeStandalone)
	succeed(r.Do(ctx, r.B().Mset().KeyValue().KeyValue("a", "1").KeyValue("b", "2").Build()).Error())
	values := must(r.Do(ctx, r.B().Mget().Key("a", "b").Build()).AsStrSlice())
	check("rueidis: keys of two slots", values, []string{"1", "2"})

	cached := func() rueidis.RedisResult {
		return r.DoCache(ctx, r.B().Get().Key("a").Cache(), time.Hour)
	}
	waitUntil("rueidis: a value is cached", func() bool { return cached().IsCacheHit() })
	succeed(other.Do(ctx, other.B().Set().Key("a").Value("3").Build()).Error())
	waitUntil("rueidis: a write on another node invalidates it", func() bool {
		return must(cached().ToString()) == "3"
	})
}

// startCentrifuge starts a node whose broker and presence manager use the server at address.
func startCentrifuge(address string, notes chan<- string) *centrifuge.Node {
	node := must(centrifuge.New(centrifuge.Config{}))
	shard := must(centrifuge.NewRedisShard(node, centrifuge.RedisShardConfig{Address: address}))
	check("Centrifuge: mode", shard.Mode(), centrifuge.RedisShardModeStandalone)
	shards := []*centrifuge.RedisShard{shard}
	node.SetBroker(must(centrifuge.NewRedisBroker(node, centrifuge.RedisBrokerConfig{Shards: shards})))
	presence := centrifuge.RedisPresenceManagerConfig{Shards: shards}
	node.SetPresenceManager(must(centrifuge.NewRedisPresenceManager(node, presence)))
	node.OnNotification(func(event centrifuge.NotificationEvent) {
		select {
		case notes <- string(event.Data):
		default:
		}
	})
	succeed(node.Run())
	return node
}

func checkCentrifuge(here, there string) {
	notes := make(chan string, 1)
	sender, receiver := startCentrifuge(here, nil), startCentrifuge(there, notes)
	defer sender.Shutdown(ctx)
	defer receiver.Shutdown(ctx)
	channel := "news through " + here
	must(sender.Publish(channel, []byte(`"first"`), centrifuge.WithHistory(10, time.Hour)))
	history := must(receiver.History(channel, centrifuge.WithLimit(10))).Publications
	check("Centrifuge: length of the history", len(history), 1)
	check("Centrifuge: history", string(history[0].Data), `"first"`)
	check("Centrifuge: presence", must(receiver.PresenceStats(channel)).NumClients, 0)
	waitUntil("Centrifuge: a message reaches the other node", func() bool {
		succeed(sender.Notify("greeting", []byte("hello"), ""))
		return len(notes) > 0
	})
	check("Centrifuge: message", <-notes, "hello")
}

func main() {
	checkRueidis(os.Args[1], os.Args[2])
	checkCentrifuge(os.Args[1], os.Args[2])
}
