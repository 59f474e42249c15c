import static io.lettuce.core.ClientOptions.DisconnectedBehavior.REJECT_COMMANDS;

import io.lettuce.core.ClientOptions;
import io.lettuce.core.RedisClient;
import java.util.List;
import org.redisson.Redisson;
import org.redisson.api.RScript;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;

/** Increments each key once, with the library and the options that it is named after. Usage: PORT KEY… */
public class Increment {
    static void increment(String url, String key) {
        boolean once = key.endsWith(":once");
        if (key.startsWith("lettuce")) {
            var client = RedisClient.create(url);
            if (once) client.setOptions(ClientOptions.builder().disconnectedBehavior(REJECT_COMMANDS).build());
            client.connect().sync().incr(key);
        } else if (key.startsWith("redisson")) {
            var config = new Config();
            var server = config.useSingleServer().setAddress(url);
            if (once) server.setRetryAttempts(0);
            // It would not repeat a plain INCR.
            Redisson.create(config).getScript(StringCodec.INSTANCE).eval(RScript.Mode.READ_WRITE,
                "return redis.call(unpack(ARGV))", RScript.ReturnType.LONG, List.of(), "INCR", key);
        } else {
            redis.clients.jedis.RedisClient.create(url).incr(key);
        }
    }

    public static void main(String[] args) {
        for (int nth = 1; nth < args.length; nth++) {
            try {
                increment("redis://127.0.0.1:" + args[0], args[nth]);
            } catch (RuntimeException error) {
                System.out.println(args[nth] + ": " + error);
            }
        }
        System.exit(0);
    }
}
