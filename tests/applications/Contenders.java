import java.io.FileOutputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.ConcurrentModificationException;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.locks.Lock;
import java.util.function.BooleanSupplier;

/**
 * Threads that compete for distributed locks, and report as events.py describes. Competitors need a
 * client each, so that only the server keeps them apart.
 */
final class Contenders {
    static final int PORT = Integer.parseInt(System.getenv("PORT"));
    static final List<String> CLIENTS = List.of("a", "b");
    static final long HOLD_MS = 1500;
    static final long WAIT_MS = 5000;
    private static final long MAX_PAUSE_MS = 1500;

    /** A lock that has been acquired. */
    record Grant(BooleanSupplier isHeld, Runnable release) {}

    private final List<Thread> threads = new ArrayList<>();

    /**
     * Starts a contender. {@code acquire} returns null if the lock is taken. The holder also takes
     * {@code witness}, a lock of this process, which is free unless there is a second holder.
     */
    void start(String name, long holdMs, Lock witness, Callable<Grant> acquire) {
        var thread = new Thread(() -> {
            for (int turn = 0; !isStopped(); turn++) {
                try {
                    Thread.sleep(ThreadLocalRandom.current().nextLong(MAX_PAUSE_MS));
                    Grant grant = acquire.call();
                    if (grant != null) {
                        hold(name, holdMs, witness, grant);
                        if (!isStopped()) report("done " + name + " " + turn);
                    }
                } catch (Exception error) {
                    report("error " + name + ": " + error + (error.getCause() == null ? "" : ": " + error.getCause()));
                }
            }
        });
        thread.setUncaughtExceptionHandler((ended, error) -> report("fault " + name + " has ended: " + error));
        threads.add(thread);
        thread.start();
    }

    /** Waits for all contenders, then ends the process with the threads of its libraries. */
    void finish() throws InterruptedException {
        for (Thread thread : threads) thread.join();
        System.exit(0);
    }

    private static void hold(String name, long holdMs, Lock witness, Grant grant) throws InterruptedException {
        boolean isAlone = witness.tryLock();
        if (!isAlone) report("fault " + name + " got a lock that another holds");
        try {
            for (long heldMs = 0; heldMs < holdMs && !isStopped(); heldMs += HOLD_MS) Thread.sleep(HOLD_MS);
            if (!grant.isHeld().getAsBoolean()) report("fault " + name + " has lost its lock");
        } finally {
            if (isAlone) witness.unlock();
            try {
                grant.release().run();
            } catch (IllegalMonitorStateException | ConcurrentModificationException lost) {
                report("fault " + name + " did not hold the lock that it released: " + lost);
            }
        }
    }

    private static boolean isStopped() {
        return Files.exists(Path.of(System.getenv("STOP")));
    }

    private static void report(String line) {
        try (var events = new FileOutputStream(System.getenv("EVENTS"), true)) {
            events.write((line.replace('\n', ' ') + "\n").getBytes());
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
