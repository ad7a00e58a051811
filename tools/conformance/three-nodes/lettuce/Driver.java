import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.ScanIterator;
import io.lettuce.core.cluster.ClusterClientOptions;
import io.lettuce.core.cluster.ClusterTopologyRefreshOptions;
import io.lettuce.core.cluster.RedisClusterClient;
import io.lettuce.core.cluster.api.StatefulRedisClusterConnection;
import io.lettuce.core.cluster.models.partitions.RedisClusterNode.NodeFlag;
import java.time.Duration;
import java.util.Scanner;
import java.util.stream.Collectors;

/** Drives Lettuce for checks.py, which describes the protocol and the arguments. */
final class Driver {
    private static Object run(StatefulRedisClusterConnection<String, String> connection, String[] words) {
        var commands = connection.sync();
        return switch (words[0]) {
            case "set" -> commands.set(words[1], words[1]);
            case "get" -> commands.get(words[1]);
            case "primaries" -> connection.getPartitions().stream().filter(node -> !node.hasNoSlots()).count();
            case "count" -> commands.dbsize();
            case "scan" -> ScanIterator.scan(commands).stream().collect(Collectors.joining(" "));
            default -> throw new IllegalArgumentException("unknown command " + words[0]);
        };
    }

    public static void main(String[] arguments) {
        var seed = RedisURI.create(arguments[0], Integer.parseInt(arguments[1]));
        seed.setTimeout(Duration.ofSeconds(3));
        var client = RedisClusterClient.create(seed);
        // By default Lettuce refreshes the topology at most every 30 seconds.
        var refresh = ClusterTopologyRefreshOptions.builder().enablePeriodicRefresh(Duration.ofSeconds(1));
        var options = ClusterClientOptions.builder().topologyRefreshOptions(refresh.build());
        // Without this filter it sends DBSIZE to failed primaries too.
        client.setOptions(options.nodeFilter(node -> !node.is(NodeFlag.FAIL)).build());
        var connection = client.connect();
        if (arguments.length > 2) {
            connection.setReadFrom(ReadFrom.REPLICA);
        }
        var lines = new Scanner(System.in);
        while (lines.hasNextLine()) {
            try {
                System.out.println("ok " + run(connection, lines.nextLine().split(" ")));
            } catch (RedisException error) {
                System.out.println("error " + error.toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }
}
