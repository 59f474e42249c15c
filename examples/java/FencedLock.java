import static java.util.concurrent.TimeUnit.MILLISECONDS;

import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisCommandExecutionException;
import io.lettuce.core.RedisException;
import io.lettuce.core.api.StatefulRedisConnection;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.output.ArrayOutput;
import io.lettuce.core.protocol.CommandArgs;
import io.lettuce.core.protocol.ProtocolKeyword;
import java.nio.charset.StandardCharsets;
import java.security.cert.CertificateException;
import java.time.Duration;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeoutException;

/**
 * A Holdfast lock for Lettuce, with renewal and notice of loss. Copy it into your program.
 * A process can be paused past the end of its lock, so the resource must check the token.
 *
 * <pre>{@code
 * try (var lock = FencedLock.acquire(client, "orders:42", ttl, wait, Thread.currentThread()::interrupt)) {
 *     work(lock.token()); // Sends the token with every read and write.
 * }
 * }</pre>
 */
public final class FencedLock implements AutoCloseable {
    private static final Set<String> TRANSIENT =
        Set.of("UNKNOWN", "TRYAGAIN", "CLUSTERDOWN", "LOADING", "BUSY", "MISCONF", "QUARANTINE");

    private final RedisClient client;
    private final String key, owner = UUID.randomUUID().toString();
    private final long ttlMs, stepMs;
    private volatile long validUntilMs;
    private final CountDownLatch ended = new CountDownLatch(1);
    private volatile boolean closed;
    private long token;
    // Why the latest request got no answer, or null.
    private volatile RedisException failure;
    // Not shared, because a wait in the queue would hold up the renewals of other locks.
    private StatefulRedisConnection<String, String> connection;

    private FencedLock(RedisClient client, String key, long ttlMs) {
        this.client = client;
        this.key = key;
        this.ttlMs = ttlMs;
        this.stepMs = Math.max(1, Math.min(ttlMs / 4, 1000));
    }

    /** Waits in the lock's queue. The lock is renewed until it is closed, or lost: then onLoss runs. */
    public static FencedLock acquire(RedisClient client, String key, Duration ttl, Duration wait, Runnable onLoss)
            throws InterruptedException, TimeoutException {
        var lock = new FencedLock(client, key, ttl.toMillis());
        try {
            lock.awaitGrant(wait.toMillis());
        } catch (InterruptedException | TimeoutException | RuntimeException error) {
            try {
                lock.close(); // An unanswered attempt may have been granted.
            } catch (RedisException second) {
                error.addSuppressed(second);
            }
            throw error;
        }
        lock.repeat(lock::renew, lock::disconnect);
        // A second thread notices the deadline also while a request hangs.
        lock.repeat(lock::awaitDeadline, () -> { if (!lock.closed) onLoss.run(); });
        return lock;
    }

    public long token() { return token; }

    /** The time for which the lock is certainly held. */
    public long remainingMs() { return ended.getCount() == 0 ? 0 : Math.max(0, validUntilMs - nowMs()); }

    /** Releases the lock, and may be repeated. If the request fails, the lock expires by its TTL. */
    @Override
    public void close() {
        closed = true;
        ended.countDown();
        try {
            call("LOCK.RELEASE");
        } finally {
            disconnect();
        }
    }

    private void awaitGrant(long waitMs) throws InterruptedException, TimeoutException {
        long began = nowMs();
        do {
            // Every attempt has the same owner, so it finds the grant of one that ended with UNKNOWN.
            // A wait counts against the validity, so it is short, and AGE keeps the place in the queue.
            long sent = nowMs();
            long blockMs = Math.clamp(waitMs - (sent - began), 1, stepMs);
            token = call("LOCK.ACQUIRE", ttlMs, "BLOCK", blockMs, "AGE", sent - began);
            if (token > 0 && nowMs() - sent < ttlMs / 2) {
                extend(sent);
                return;
            }
            if (token < 0) Thread.sleep(stepMs / 10);
        } while (nowMs() - began < waitMs);
        Throwable cause = failure;
        while (cause != null && cause.getCause() != null) cause = cause.getCause();
        var why = cause != null ? cause.toString() : token > 0 ? "the grant came too late" : "another owner holds it";
        var timeout = new TimeoutException("the lock " + key + " was not granted: " + why);
        timeout.initCause(failure);
        throw timeout;
    }

    /** Counts the TTL from before the request was sent, less 1 % for the drift of clocks. */
    private void extend(long sent) { validUntilMs = sent + ttlMs - ttlMs / 100 - 2; }

    private boolean renew() throws InterruptedException {
        if (ended.await(stepMs, MILLISECONDS)) return false;
        long sent = nowMs(), reply = call("LOCK.RENEW", ttlMs);
        if (reply < 0) return true; // Proves nothing: the last deadline stands.
        if (reply != token || remainingMs() == 0) return false; // A late reply revives no lock.
        extend(sent);
        return true;
    }

    private boolean awaitDeadline() throws InterruptedException {
        return !ended.await(remainingMs(), MILLISECONDS) && remainingMs() > 0;
    }

    /** Repeats a step on a new thread. The lock ends when the step returns false or throws. */
    private void repeat(Step step, Runnable atEnd) {
        var thread = new Thread(() -> {
            try {
                while (step.run()) continue;
            } catch (InterruptedException error) {
                Thread.currentThread().interrupt();
            } finally {
                ended.countDown();
                atEnd.run();
            }
        }, "lock " + key);
        thread.setDaemon(true);
        thread.start();
    }

    private interface Step { boolean run() throws InterruptedException; }

    /** Returns the first number of the reply, 0 for nil, or -1 after a timeout or another transient error. */
    private synchronized long call(String command, Object... options) {
        var args = new CommandArgs<>(StringCodec.UTF8).addKey(key).add(owner);
        for (var option : options) args.add(option.toString());
        ProtocolKeyword keyword = () -> command.getBytes(StandardCharsets.US_ASCII);
        try {
            if (connection == null) connection = client.connect();
            connection.setTimeout(Duration.ofMillis(ttlMs / 3));
            var reply = connection.sync().dispatch(keyword, new ArrayOutput<>(StringCodec.UTF8), args);
            failure = null;
            return reply.stream().filter(Long.class::isInstance).map(Long.class::cast).findFirst().orElse(0L);
        } catch (RedisException error) {
            disconnect(); // The next connection may reach another node.
            for (Throwable cause = error; cause != null; cause = cause.getCause()) {
                boolean isReply = cause instanceof RedisCommandExecutionException;
                if (isReply && !TRANSIENT.contains(cause.getMessage().split(" ")[0])) throw error;
                if (cause instanceof CertificateException) {
                    throw new RedisException("the server's certificate is not trusted: " + cause.getMessage(), error);
                }
            }
            failure = error;
            return -1;
        }
    }

    private synchronized void disconnect() {
        if (connection != null) connection.closeAsync();
        connection = null;
    }

    private static long nowMs() { return System.nanoTime() / 1_000_000; }
}
