import java.util.Scanner;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.api.redisnode.RedisNodes;
import org.redisson.client.RedisException;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;

/** Drives Redisson for checks.py, which describes the protocol and the arguments. */
final class Driver {
    private static Object run(RedissonClient client, String[] words) {
        return switch (words[0]) {
            case "set" -> client.getBucket(words[1]).getAndSet(words[1]);
            case "get" -> client.getBucket(words[1]).get();
            case "primaries" -> client.getRedisNodes(RedisNodes.CLUSTER).getMasters().size();
            case "count" -> client.getKeys().count();
            case "scan" -> String.join(" ", client.getKeys().getKeys());
            default -> throw new IllegalArgumentException("unknown command " + words[0]);
        };
    }

    public static void main(String[] arguments) {
        var config = new Config().setCodec(StringCodec.INSTANCE);
        // Its default read mode is SLAVE. By default it refreshes the topology every 5 seconds.
        var seed = "redis://" + arguments[0] + ":" + arguments[1];
        config.useClusterServers().addNodeAddress(seed).setScanInterval(1000);
        var client = Redisson.create(config);
        var lines = new Scanner(System.in);
        while (lines.hasNextLine()) {
            try {
                System.out.println("ok " + run(client, lines.nextLine().split(" ")));
            } catch (RedisException error) {
                System.out.println("error " + error.toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }
}
