import java.util.concurrent.Callable;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.ReentrantLock;
import java.util.concurrent.locks.ReentrantReadWriteLock;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.config.Config;

/** Two clients of Redisson compete for a lock that the watchdog renews, a fair lock and a read-write lock. */
public class RedissonLocks {
    /** Longer than the 30 s after which a lock expires without its watchdog. */
    private static final long LONG_HOLD_MS = 45_000;

    public static void main(String[] arguments) throws Exception {
        var contenders = new Contenders();
        var watchdog = new ReentrantLock();
        var fair = new ReentrantLock();
        var shared = new ReentrantReadWriteLock();
        for (String name : Contenders.CLIENTS) {
            var config = new Config();
            config.useSingleServer().setAddress("redis://127.0.0.1:" + Contenders.PORT);
            var client = Redisson.create(config);
            var lock = client.getReadWriteLock("shared");
            contenders.start("watchdog", LONG_HOLD_MS, watchdog, acquire(client.getLock("watchdog")));
            contenders.start("fair-" + name, Contenders.HOLD_MS, fair, acquire(client.getFairLock("fair")));
            contenders.start("read", Contenders.HOLD_MS, shared.readLock(), acquire(lock.readLock()));
            contenders.start("write", Contenders.HOLD_MS, shared.writeLock(), acquire(lock.writeLock()));
        }
        contenders.finish();
    }

    private static Callable<Contenders.Grant> acquire(RLock lock) {
        return () -> lock.tryLock(Contenders.WAIT_MS, TimeUnit.MILLISECONDS)
                ? new Contenders.Grant(lock::isHeldByCurrentThread, lock::unlock) : null;
    }
}
