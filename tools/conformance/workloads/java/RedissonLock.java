import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadLocalRandom;
import java.util.stream.IntStream;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Threads of two clients increment counters with GET and SET under RLocks. No two hold one lock. */
final class RedissonLock {
    private static final int THREADS = 6;
    /** Enough locks that the killed node leads some of them. */
    private static final int LOCKS = 12;

    private static final Set<Integer> held = ConcurrentHashMap.newKeySet();

    private static RedissonClient connect() {
        var config = new Config();
        config.useSingleServer().setAddress(Protocol.URL);
        return Redisson.create(config);
    }

    private static void increment(RedissonClient client, int number) {
        var lock = client.getLock("lock:" + number);
        var counter = client.getAtomicLong("counter:" + number);
        lock.lock();
        Protocol.expect("lock " + number + " has no other holder", held.add(number), true);
        long value = counter.get();
        // The hold count shows a script that was applied twice.
        lock.lock();
        Protocol.expect("hold count", lock.getHoldCount(), 2);
        lock.unlock();
        counter.set(value + 1);
        held.remove(number);
        lock.unlock();
    }

    public static void main(String[] arguments) throws Exception {
        var clients = List.of(connect(), connect());
        long count = Protocol.runSteps(THREADS, step -> {
            increment(clients.get(step % clients.size()), ThreadLocalRandom.current().nextInt(LOCKS));
        });
        var client = clients.get(0);
        long sum = IntStream.range(0, LOCKS).mapToLong(n -> client.getAtomicLong("counter:" + n).get()).sum();
        Protocol.expect("sum of the counters", sum, count);
        long locked = IntStream.range(0, LOCKS).filter(n -> client.getLock("lock:" + n).isLocked()).count();
        Protocol.expect("locks left", locked, 0L);
        Protocol.finish(count + " critical sections did not overlap");
    }
}
