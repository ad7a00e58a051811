import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.Set;
import java.util.function.Function;
import java.util.stream.IntStream;
import redis.clients.jedis.ClusterCommandObjects;
import redis.clients.jedis.DefaultJedisClientConfig;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Protocol;
import redis.clients.jedis.RedisClusterClient;
import redis.clients.jedis.RedisProtocol;
import redis.clients.jedis.exceptions.JedisException;
import redis.clients.jedis.providers.ClusterConnectionProvider;

/** Drives Jedis for checks.py, which describes the protocol and the arguments. */
final class Driver {
    private final boolean readsReplicas;
    private final ClusterConnectionProvider nodes;
    private final RedisClusterClient client;

    private Driver(String[] arguments) {
        readsReplicas = arguments.length > 2;
        var config = DefaultJedisClientConfig.builder();
        if (readsReplicas) {
            config.readOnlyForRedisClusterReplicas();
        }
        var seeds = Set.of(new HostAndPort(arguments[0], Integer.parseInt(arguments[1])));
        nodes = new ClusterConnectionProvider(seeds, config.build());
        client = RedisClusterClient.builder().nodes(seeds).connectionProvider(nodes)
            .maxTotalRetriesDuration(Duration.ofSeconds(3)).build();
    }

    /** The `scanIteration` of Jedis visits replicas too, also with Redis. */
    private <T> List<T> onPrimaries(Function<Jedis, T> action) {
        nodes.renewSlotCache();
        var primaries = IntStream.range(0, Protocol.CLUSTER_HASHSLOTS).mapToObj(nodes::getNode).distinct();
        return primaries.map(primary -> {
            try (var node = new Jedis(nodes.getConnection(primary))) {
                return action.apply(node);
            }
        }).toList();
    }

    private static String scan(Jedis node) {
        var keys = new ArrayList<String>();
        var cursor = "0";
        do {
            var page = node.scan(cursor);
            keys.addAll(page.getResult());
            cursor = page.getCursor();
        } while (!cursor.equals("0"));
        return String.join(" ", keys);
    }

    private String get(String key) {
        var command = new ClusterCommandObjects(RedisProtocol.RESP3).get(key);
        return readsReplicas ? client.executeCommandToReplica(command) : client.get(key);
    }

    private Object run(String[] words) {
        return switch (words[0]) {
            case "set" -> client.set(words[1], words[1]);
            case "get" -> get(words[1]);
            case "primaries" -> onPrimaries(Jedis::ping).size();
            case "count" -> onPrimaries(Jedis::dbSize).stream().reduce(0L, Long::sum);
            case "scan" -> String.join(" ", onPrimaries(Driver::scan));
            default -> throw new IllegalArgumentException("unknown command " + words[0]);
        };
    }

    public static void main(String[] arguments) {
        var driver = new Driver(arguments);
        var lines = new Scanner(System.in);
        while (lines.hasNextLine()) {
            try {
                System.out.println("ok " + driver.run(lines.nextLine().split(" ")));
            } catch (JedisException error) {
                System.out.println("error " + error.toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }
}
