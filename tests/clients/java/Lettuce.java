import java.io.File;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.KeyValue;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisCommandExecutionException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.ScriptOutputType;
import io.lettuce.core.SetArgs;
import io.lettuce.core.SslOptions;
import io.lettuce.core.pubsub.RedisPubSubAdapter;

/** Lettuce doing ordinary work. Usage: Lettuce.java PORT [DIR], where DIR has certificates for TLS. */
public class Lettuce {
    static void check(String name, Object got, Object want) {
        if (!Objects.equals(got, want)) {
            System.out.println("Lettuce: " + name + ": got " + got + ", expected " + want);
            System.exit(1);
        }
    }

    public static void main(String[] args) throws Exception {
        var uri = RedisURI.builder().withHost("localhost").withPort(Integer.parseInt(args[0]))
            .withTimeout(Duration.ofSeconds(20)).withSsl(args.length > 1).build();
        var client = RedisClient.create(uri);
        if (args.length > 1) {
            var dir = new File(args[1]);
            client.setOptions(ClientOptions.builder().sslOptions(SslOptions.builder()
                .trustManager(new File(dir, "ca.pem"))
                .keyManager(new File(dir, "cert.pem"), new File(dir, "key.pem"), new char[0])
                .build()).build());
        }
        var connection = client.connect();
        var r = connection.sync();
        r.flushall();

        check("set", r.set("k", "v", SetArgs.Builder.nx().px(60_000)), "OK");
        check("set nx", r.set("k", "w", SetArgs.Builder.nx()), null);
        check("get", r.get("k"), "v");
        var big = "x".repeat(8 << 20);
        r.set("big", big);
        check("8 MiB", r.get("big").equals(big), true);
        r.hset("h", Map.of("a", "1", "b", "2"));
        check("hash", r.hgetall("h"), Map.of("a", "1", "b", "2"));
        r.zadd("z", 2, "b");
        r.zadd("z", 1, "a");
        check("sorted set", r.zrange("z", 0, -1), List.of("a", "b"));

        // Lettuce sends them without waiting for replies.
        var async = connection.async();
        for (var n = 0; n < 999; n++) {
            async.incr("n");
        }
        check("pipeline", async.incr("n").get(20, TimeUnit.SECONDS), 1000L);
        r.multi();
        r.incr("n");
        r.get("k");
        check("transaction", r.exec().stream().toList(), List.of(1001L, "v"));
        var release = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";
        Long released = r.eval(release, ScriptOutputType.INTEGER, new String[] {"k"}, "v");
        check("script", released, 1L);

        var messages = new LinkedBlockingQueue<String>();
        var subscriber = client.connectPubSub();
        subscriber.addListener(new RedisPubSubAdapter<>() {
            @Override
            public void message(String channel, String message) {
                messages.add(message);
            }
        });
        subscriber.sync().subscribe("news");
        check("publish", r.publish("news", "hello"), 1L);
        check("message", messages.poll(20, TimeUnit.SECONDS), "hello");

        var popped = client.connect().async().blpop(20, "q");
        r.rpush("q", "job");
        check("blpop", popped.get(20, TimeUnit.SECONDS), KeyValue.just("q", "job"));
        try {
            r.incr("big");
            check("an error", "none", "an exception");
        } catch (RedisCommandExecutionException error) {
            check("error text", error.getMessage(), "ERR value is not an integer or out of range");
        }
        System.out.println("Lettuce: ok");
        client.shutdown();
    }
}
