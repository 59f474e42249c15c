import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiConsumer;
import java.util.function.UnaryOperator;

import io.lettuce.core.RedisClient;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import org.redisson.Redisson;
import org.redisson.api.RFuture;
import org.redisson.api.RLock;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.JedisCluster;
import redis.clients.jedis.JedisPooled;

/**
 * Jedis, Lettuce and Redisson work and report as groups.py describes. Redisson holds locks meanwhile.
 * Usage: Groups.java PORT
 */
public class Groups {
    static final int TIMEOUT_MS = 5_000;
    /** Redisson renews every 10 s. A slow answer does not look like half of that. */
    static final int RENEWED_MS_MIN = 5_000;
    /** Redisson tells owners apart by the ids of their threads. No thread has this one. */
    static final long RIVAL = Long.MAX_VALUE;
    /** One hash tag in each eighth of the slots. */
    static final List<String> TAGS = List.of("3", "43", "2", "42", "1", "41", "0", "40");

    record Held(RLock lock, RFuture<Void> earlyRival, long firstExpiry) {
        void check(String name, boolean holds) {
            if (!holds) {
                throw new AssertionError(lock.getName() + ": not true: " + name);
            }
        }

        void handOver() throws Exception {
            while (lock.isHeldByCurrentThread() && expiry(lock) < firstExpiry + RENEWED_MS_MIN) {
                Thread.sleep(200);
            }
            check("the lock is renewed and still held", lock.isHeldByCurrentThread());
            var rival = earlyRival != null ? earlyRival : lock.lockAsync(RIVAL);
            check("another owner is refused", !lock.tryLockAsync(RIVAL - 1).get());
            check("the rival still waits: " + rival.toCompletableFuture(), !rival.isDone());
            lock.unlock();
            rival.get(8 * TIMEOUT_MS, TimeUnit.MILLISECONDS);
            check("the rival has the lock", lock.isHeldByThread(RIVAL));
        }
    }

    static long expiry(RLock lock) {
        return System.currentTimeMillis() + lock.remainTimeToLive();
    }

    static void keepWriting(String name, BiConsumer<String, String> set, UnaryOperator<String> get) {
        new Thread(() -> {
            for (int number = 0;; number++) {
                var key = name + ":" + number;
                try {
                    set.accept(key, key);
                    System.out.println(key + " written");
                    System.out.println(key + " read " + get.apply(key));
                } catch (RuntimeException error) {
                    System.out.println(key + " error " + error.toString().replace('\n', ' '));
                }
                LockSupport.parkNanos(20_000_000);
            }
        }).start();
    }

    static void jedis(HostAndPort node) {
        var plain = new JedisPooled(node);
        keepWriting("Jedis", plain::set, plain::get);
        var cluster = new JedisCluster(node);
        keepWriting("Jedis-cluster", cluster::set, cluster::get);
    }

    static void lettuce(String url) {
        var plain = RedisClient.create(url).connect().sync();
        keepWriting("Lettuce", plain::set, plain::get);
        var client = RedisClusterClient.create(url + "?timeout=5s");
        // By default Lettuce never asks for the slots again, also with Redis.
        var refresh = ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(Duration.ofSeconds(1));
        client.setOptions(ClusterClientOptions.builder().topologyRefreshOptions(refresh.build()).build());
        var cluster = client.connect().sync();
        keepWriting("Lettuce-cluster", cluster::set, cluster::get);
    }

    static List<Held> redisson(String name, Config config) {
        var redisson = Redisson.create(config.setCodec(StringCodec.INSTANCE).setNettyThreads(2));
        var held = new ArrayList<Held>();
        for (var tag : TAGS) {
            var lock = redisson.getLock("{" + tag + "}" + name);
            lock.lock();
            // The cluster client unsubscribes for good when a slot goes to another master. Its rival
            // would notice the release only after the lock's time to live.
            var rival = config.isClusterConfig() ? null : lock.lockAsync(RIVAL);
            held.add(new Held(lock, rival, expiry(lock)));
        }
        keepWriting(name, (key, value) -> redisson.getBucket(key).set(value),
            key -> redisson.<String>getBucket(key).get());
        return held;
    }

    public static void main(String[] args) throws Exception {
        // The threads of the clients would keep the program running after a failure.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        var url = "redis://127.0.0.1:" + args[0];
        Config plain = new Config(), cluster = new Config();
        plain.useSingleServer().setAddress(url).setTimeout(TIMEOUT_MS).setConnectionMinimumIdleSize(2);
        cluster.useClusterServers().addNodeAddress(url).setTimeout(TIMEOUT_MS).setScanInterval(1000)
            .setMasterConnectionMinimumIdleSize(2).setSlaveConnectionMinimumIdleSize(2);
        var locks = redisson("Redisson", plain);
        locks.addAll(redisson("Redisson-cluster", cluster));
        jedis(HostAndPort.from("127.0.0.1:" + args[0]));
        lettuce(url);

        System.in.readAllBytes();
        for (var held : locks) {
            held.handOver();
        }
        System.exit(0);
    }
}
