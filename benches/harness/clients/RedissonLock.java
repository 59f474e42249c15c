import java.util.Collections;
import java.util.HashMap;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLongArray;
import org.redisson.Redisson;
import org.redisson.api.RBucket;
import org.redisson.api.RedissonClient;
import org.redisson.client.codec.LongCodec;
import org.redisson.config.Config;

/**
 * Threads take random locks of Redisson, as `Program` in ../loads.py orders. Under a lock they read
 * its counter and write it back plus one, so two holders at once would lose a count.
 */
public class RedissonLock {
    static final int THREADS = 16;
    /** Few enough that threads often wait, which Redisson does through Pub/Sub. */
    static final int LOCKS = 32;

    final RedissonClient redisson;
    final AtomicLongArray held = new AtomicLongArray(LOCKS);

    RedissonLock(RedissonClient redisson) {
        this.redisson = redisson;
    }

    static RedissonClient connect(String address) {
        var config = new Config();
        config.useSingleServer().setAddress("redis://" + address);
        return Redisson.create(config);
    }

    RBucket<Long> counter(int number) {
        return redisson.getBucket("counter:" + number, LongCodec.INSTANCE);
    }

    long count(int number) {
        Long count = counter(number).get();
        return count == null ? 0 : count;
    }

    long work(long deadlineNs) {
        long operations = 0;
        do {
            int number = ThreadLocalRandom.current().nextInt(LOCKS);
            var lock = redisson.getLock("lock:" + number);
            lock.lock();
            counter(number).set(count(number) + 1);
            lock.unlock();
            held.incrementAndGet(number);
            operations++;
        } while (System.nanoTime() - deadlineNs < 0);
        return operations;
    }

    String run(ExecutorService threads, double seconds) throws Exception {
        long beganNs = System.nanoTime(), operations = 0;
        Callable<Long> task = () -> work(beganNs + (long) (seconds * 1e9));
        for (var done : threads.invokeAll(Collections.nCopies(THREADS, task))) {
            operations += done.get();
        }
        return operations + " " + (System.nanoTime() - beganNs) / 1e9;
    }

    void check() {
        for (int number = 0; number < LOCKS; number++) {
            if (count(number) != held.get(number)) {
                throw new AssertionError(
                        "lock " + number + " was held " + held.get(number) + " times and counted " + count(number));
            }
            if (redisson.getLock("lock:" + number).isLocked()) {
                throw new AssertionError("lock " + number + " is held after its release");
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        // Redisson's threads would keep the program running after a failure.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        var threads = Executors.newFixedThreadPool(THREADS);
        var clients = new HashMap<String, RedissonClient>();
        RedissonLock turn = null;
        for (var orders = new Scanner(System.in); orders.hasNextLine(); ) {
            var words = orders.nextLine().split(" ");
            var answer = "ok";
            switch (words[0]) {
                case "prepare" -> turn = new RedissonLock(
                        clients.computeIfAbsent(words[1] + ":" + words[2], RedissonLock::connect));
                case "run" -> answer = turn.run(threads, Double.parseDouble(words[1]));
                default -> turn.check();
            }
            System.out.println(answer);
        }
        System.exit(0);
    }
}
