import java.util.Arrays;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;

import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.api.redisnode.RedisNodes;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import redis.clients.jedis.JedisSentinelPool;

/**
 * Jedis, Lettuce and Redisson answer the questions of sentinel.py. Redisson holds a lock meanwhile.
 * Usage: Sentinels.java PORT...
 */
public class Sentinels {
    static final String SERVICE = "mymaster";
    static final int PATIENCE_MS = 60_000;
    /** Redisson tells owners apart by the ids of their threads. No thread has this one. */
    static final long RIVAL = Long.MAX_VALUE;

    interface Client {
        /** Writes a key, and returns the port of the server that the client writes to. */
        String set(String key, String value);
    }

    static void check(String name, boolean holds) {
        if (!holds) {
            throw new AssertionError("Redisson: not true: " + name);
        }
    }

    static String portIn(String info) {
        return info.split("tcp_port:")[1].split("\r")[0];
    }

    static Client jedis(String[] ports) {
        var sentinels = Arrays.stream(ports).map(port -> "127.0.0.1:" + port).collect(Collectors.toSet());
        var pool = new JedisSentinelPool(SERVICE, sentinels);
        return (key, value) -> {
            try (var jedis = pool.getResource()) {
                jedis.set(key, value);
                return portIn(jedis.info("server"));
            }
        };
    }

    static Client lettuce(String[] ports) {
        var uri = RedisURI.builder().withSentinelMasterId(SERVICE);
        for (var port : ports) {
            uri.withSentinel("127.0.0.1", Integer.parseInt(port));
        }
        var commands = RedisClient.create(uri.build()).connect().sync();
        return (key, value) -> {
            commands.set(key, value);
            return portIn(commands.info("server"));
        };
    }

    static RedissonClient connectRedisson(String[] ports) {
        var config = new Config();
        var servers = config.useSentinelServers().setMasterName(SERVICE).setTimeout(PATIENCE_MS / 4);
        for (var port : ports) {
            servers.addSentinelAddress("redis://127.0.0.1:" + port);
        }
        return Redisson.create(config);
    }

    static Client redisson(RedissonClient redisson) {
        return (key, value) -> {
            redisson.getBucket(key, StringCodec.INSTANCE).set(value);
            var master = redisson.getRedisNodes(RedisNodes.SENTINEL_MASTER_SLAVE).getMaster();
            return String.valueOf(master.getAddr().getPort());
        };
    }

    /** Waits until the lock's time to live has gone up. */
    static void awaitRenewal(RLock lock) throws InterruptedException {
        long before, left = lock.remainTimeToLive();
        do {
            Thread.sleep(200);
            before = left;
            left = lock.remainTimeToLive();
            check("the lock is renewed before it expires", left > 0);
        } while (left <= before);
    }

    public static void main(String[] ports) throws Exception {
        // The threads of the clients would keep the program running after a failure.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        var redisson = connectRedisson(ports);
        var lock = redisson.getLock("lock");
        lock.lock();
        var rival = lock.lockAsync(RIVAL);
        var clients = Map.of("Jedis", jedis(ports), "Lettuce", lettuce(ports), "Redisson", redisson(redisson));

        for (var questions = new Scanner(System.in); questions.hasNextLine();) {
            var words = questions.nextLine().split(" ");
            try {
                System.out.println(clients.get(words[0]).set(words[0], words[1]));
            } catch (RuntimeException error) {
                System.out.println(error.toString().replace('\n', ' '));
            }
        }

        awaitRenewal(lock);
        check("the lock is still held", lock.isHeldByCurrentThread());
        check("the rival still waits", !rival.isDone());
        lock.unlock();
        rival.get(PATIENCE_MS, TimeUnit.MILLISECONDS);
        check("the rival has the lock", lock.isHeldByThread(RIVAL));
        System.exit(0);
    }
}
