import java.io.IOException;
import java.io.OutputStream;
import java.util.ArrayList;
import java.util.Objects;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.IntConsumer;

/** The Java side of the protocol that `applications` describes. */
final class Protocol {
    static final String URL = System.getenv("REDIS_URL");

    // The libraries' threads would keep the process alive after a failure.
    static {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
    }

    /** Calls `step` with 0, 1, 2 and so on, in several threads, until the input ends. Returns the count. */
    static int runSteps(int threadCount, IntConsumer step) throws IOException, InterruptedException {
        var inputEnded = new AtomicBoolean();
        var count = new AtomicInteger();
        var threads = new ArrayList<Thread>();
        for (int index = 0; index < threadCount; index++) {
            threads.add(new Thread(() -> {
                while (!inputEnded.get()) {
                    step.accept(count.getAndIncrement());
                    System.out.println("step");
                }
            }));
        }
        threads.forEach(Thread::start);
        System.in.transferTo(OutputStream.nullOutputStream());
        inputEnded.set(true);
        for (var thread : threads) {
            thread.join();
        }
        return count.get();
    }

    static void expect(String what, Object found, Object wanted) {
        if (!Objects.equals(found, wanted)) {
            throw new AssertionError(what + ": expected " + wanted + ", found " + found);
        }
    }

    static void finish(String summary) {
        System.out.println(summary);
        System.exit(0);
    }
}
