import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisURI;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;

/** Runs examples/java/FencedLock.java for fenced_locks.py, which describes the requests. */
public final class FencedLocks {
    private record Held(FencedLock lock, CountDownLatch lost) {}

    private static final Map<String, Held> LOCKS = new HashMap<>();
    private static final Map<String, RedisClient> CLIENTS = new HashMap<>();

    private static RedisClient connect(String list) {
        if (list.startsWith("tls:")) return RedisClient.create("rediss://127.0.0.1:" + list.substring(4));
        var ports = list.split(",");
        if (ports.length == 1) return RedisClient.create("redis://127.0.0.1:" + list);
        var uri = RedisURI.builder().withSentinelMasterId("mymaster");
        for (var port : ports) uri.withSentinel("127.0.0.1", Integer.parseInt(port));
        return RedisClient.create(uri.build());
    }

    private static Object answer(String[] words) throws Exception {
        var held = LOCKS.get(words[1]);
        switch (words[0]) {
            case "crowd" -> {
                var client = CLIENTS.computeIfAbsent(words[2], FencedLocks::connect);
                var ttl = Duration.ofMillis(Long.parseLong(words[3]));
                var wait = Duration.ofMillis(Long.parseLong(words[4]));
                var granted = new AtomicInteger();
                try (var requests = Executors.newVirtualThreadPerTaskExecutor()) {
                    for (var key : words[1].split(",")) {
                        requests.submit(() -> {
                            try (var _ = FencedLock.acquire(client, key, ttl, wait, () -> {})) {
                                Thread.sleep(5);
                            }
                            return granted.incrementAndGet();
                        });
                    }
                }
                return granted.get();
            }
            case "acquire" -> {
                var lost = new CountDownLatch(1);
                var lock = FencedLock.acquire(CLIENTS.computeIfAbsent(words[2], FencedLocks::connect), words[1],
                    Duration.ofMillis(Long.parseLong(words[3])), Duration.ofMillis(Long.parseLong(words[4])),
                    lost::countDown);
                LOCKS.put(words[1], new Held(lock, lost));
                return lock.token();
            }
            case "release" -> {
                held.lock().close();
                return true;
            }
            case "lost" -> {
                return held.lost().getCount() == 0;
            }
            default -> {
                return held.lock().remainingMs();
            }
        }
    }

    public static void main(String[] args) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            try {
                System.out.println(answer(line.split(" ")));
            } catch (Exception error) {
                System.out.println("error " + error);
            }
        }
        System.exit(0);
    }
}
