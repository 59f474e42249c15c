import java.time.Duration;
import java.time.Instant;
import java.util.concurrent.locks.ReentrantLock;
import net.javacrumbs.shedlock.core.LockConfiguration;
import net.javacrumbs.shedlock.provider.redis.spring.RedisLockProvider;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;

/** Two instances of ShedLock's Redis provider compete for a task. */
public class ScheduledLocks {
    /** ShedLock has no default for this. */
    private static final Duration LOCK_AT_MOST = Duration.ofSeconds(30);

    public static void main(String[] arguments) throws Exception {
        var contenders = new Contenders();
        var witness = new ReentrantLock();
        for (String name : Contenders.CLIENTS) {
            var factory = new LettuceConnectionFactory("127.0.0.1", Contenders.PORT);
            factory.afterPropertiesSet();
            var redis = new StringRedisTemplate(factory);
            var provider = new RedisLockProvider(factory);
            contenders.start("lock-" + name, Contenders.HOLD_MS, witness, () -> provider
                    .lock(new LockConfiguration(Instant.now(), "task", LOCK_AT_MOST, Duration.ZERO))
                    .map(lock -> new Contenders.Grant(() -> redis.hasKey("job-lock:default:task"), lock::unlock))
                    .orElse(null));
        }
        contenders.finish();
    }
}
