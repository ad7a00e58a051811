import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.redisson.Redisson;
import org.redisson.api.RMapCache;
import org.redisson.api.map.event.EntryExpiredListener;
import org.redisson.config.Config;

/**
 * Entries of RMapCaches expire, and a listener hears of each once. Redisson's eviction script stops
 * publishing as soon as PUBLISH returns 0.
 */
final class RedissonCache {
    /** Enough caches that the killed node leads some of them. */
    private static final int CACHES = 8;

    private static final long STEP_MILLIS = 20;
    private static final long TTL_MILLIS = 200;
    /** Only a failing run waits this long. */
    private static final long WAIT_SECONDS = 60;

    public static void main(String[] arguments) throws Exception {
        var config = new Config();
        config.useSingleServer().setAddress(Protocol.URL);
        config.setMinCleanUpDelay(1).setMaxCleanUpDelay(2);
        var client = Redisson.create(config);
        List<RMapCache<Integer, Integer>> caches = IntStream.range(0, CACHES)
                .mapToObj(number -> client.<Integer, Integer>getMapCache("cache:" + number))
                .toList();
        Map<Integer, Integer> events = new ConcurrentHashMap<>();
        EntryExpiredListener<Integer, Integer> listener =
                event -> events.merge(event.getKey(), 1, Integer::sum);
        caches.forEach(cache -> cache.addListener(listener));

        int count = Protocol.runSteps(1, step -> {
            caches.get(step % CACHES).fastPut(step, step, TTL_MILLIS, TimeUnit.MILLISECONDS);
            LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(STEP_MILLIS));
        });
        long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(WAIT_SECONDS);
        while (events.size() < count && System.nanoTime() < end) {
            Thread.sleep(100);
        }
        Protocol.expect("entries with an expiry event", events.size(), count);
        Protocol.expect("expiry events", events.values().stream().mapToInt(n -> n).sum(), count);
        Protocol.finish(count + " entries expired, each with one event");
    }
}
