// Drives ioredis or node-redis for checks.py, which describes the protocol.
//
//   node driver.mjs PACKAGE HOST PORT [replicas]
import console from "node:console";
import process from "node:process";
import { createInterface } from "node:readline";

const [name, host, port, replicas] = process.argv.slice(2);
const library = (await import(name)).default;
const seed = { host, port: Number(port) };
const report = (error) => console.error(String(error));

// Each returns the cluster client, a client for each primary, and a scan of one primary.
const ioredis = async () => {
  const scaleReads = replicas ? "slave" : "master";
  const client = new library.Cluster([seed], { lazyConnect: true, scaleReads }).on("error", report);
  await client.connect();
  return { client, primaries: async () => client.nodes("master"), scan: (node) => node.scanStream() };
};

const nodeRedis = async (seeds) => {
  // By default it reconnects to a dead node for ever, and queues the commands for that node meanwhile.
  const defaults = { disableOfflineQueue: true };
  if (name === "node-redis-4") defaults.socket = { reconnectStrategy: false };
  const rootNodes = seeds.map(({ host, port }) => ({ socket: { host, port } }));
  const client = library.createCluster({ rootNodes, defaults, useReplicas: Boolean(replicas) }).on("error", report);
  await client.connect();
  // Version 4 has one entry in `masters` for each range of slots, also with Redis.
  const primaries = () => Promise.all([...new Set(client.masters)].map((node) => client.nodeClient(node)));
  return { client, primaries, scan: (node) => node.scanIterator() };
};

let { client, primaries, scan } = await (name.startsWith("ioredis") ? ioredis() : nodeRedis([seed]));

// node-redis 4 reloads its slot map only after MOVED, which a dead node never sends. So an application
// must connect anew. That fails as long as the dead node is a primary.
const reconnect = async () => {
  const old = client;
  ({ client, primaries, scan } = await nodeRedis(old.masters));
  old.disconnect().catch(report);
};

const onPrimaries = async (action) => Promise.all((await primaries()).map(action));

const commands = {
  set: (key) => client.set(key, key),
  get: (key) => client.get(key),
  primaries: async () => (await primaries()).length,
  count: async () => {
    const counts = await onPrimaries((node) => (node.dbsize ? node.dbsize() : node.dbSize()));
    return counts.reduce((sum, count) => sum + count, 0);
  },
  scan: async () => {
    const pages = await onPrimaries(async (node) => {
      const found = [];
      for await (const page of scan(node)) found.push(page);
      return found;
    });
    return pages.flat(2).join(" ");
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const [command, key] = line.split(" ");
  try {
    console.log(`ok ${await commands[command](key)}`);
  } catch (error) {
    console.log(`error ${String(error).replaceAll("\n", " ")}`);
    if (name === "node-redis-4") await reconnect().catch(report);
  }
}
process.exit(0);
