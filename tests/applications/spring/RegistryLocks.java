import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.StringRedisTemplate;
import org.springframework.integration.redis.util.RedisLockRegistry;

/** Two instances of Spring Integration's RedisLockRegistry compete for a lock. */
public class RegistryLocks {
    public static void main(String[] arguments) throws Exception {
        var contenders = new Contenders();
        var witness = new ReentrantLock();
        for (String name : Contenders.CLIENTS) {
            var factory = new LettuceConnectionFactory("127.0.0.1", Contenders.PORT);
            factory.afterPropertiesSet();
            var redis = new StringRedisTemplate(factory);
            Lock lock = new RedisLockRegistry(factory, "registry").obtain("order");
            var grant = new Contenders.Grant(() -> redis.hasKey("registry:order"), lock::unlock);
            contenders.start("lock-" + name, Contenders.HOLD_MS, witness,
                    () -> lock.tryLock(Contenders.WAIT_MS, TimeUnit.MILLISECONDS) ? grant : null);
        }
        contenders.finish();
    }
}
