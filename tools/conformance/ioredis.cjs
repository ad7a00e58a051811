// ioredis as checks.cjs drives it.
const Redis = require("ioredis");

exports.connect = async ({ host, port, cluster, name }) => {
  const redisOptions = { connectionName: name, maxRetriesPerRequest: 2 };
  const client = cluster
    ? new Redis.Cluster([{ host, port }], { redisOptions, lazyConnect: true })
    : new Redis({ host, port, ...redisOptions, lazyConnect: true });
  client.on("error", (error) => console.error(String(error)));
  await client.connect();
  return Object.assign(client, {
    masters: async () => (cluster ? client.nodes("master") : [client]),
    pipelined: async (commands) => (await client.pipeline(commands).exec()).map(([error, reply]) => error ?? reply),
  });
};
