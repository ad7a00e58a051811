// node-redis as checks.cjs drives it. Commands go through the library's own methods, so that it parses their replies.
const { createClient, createCluster, RESP_TYPES } = require("redis");

const setOptions = (word, value) => {
  if (word === "GET") return { GET: true };
  return value === undefined ? { condition: word } : { expiration: { type: word, value } };
};

const adapted = (client, cluster) => {
  const methods = {
    set: (key, value, ...words) => client.set(key, value, setOptions(...words)),
    getBuffer: (key) => client.withTypeMapping({ [RESP_TYPES.BLOB_STRING]: Buffer }).get(key),
    scanStream: ({ match, count }) => client.scanIterator({ MATCH: match, COUNT: count }),
    client: (word) => client[`CLIENT_${word}`](),
    config: async (word, name) => Object.entries(await client[`CONFIG_${word}`](name)).flat(),
    call: (...words) => (cluster ? client.sendCommand(words[1], false, words) : client.sendCommand(words)),
    disconnect: () => client.destroy(),
    masters: async () => {
      const nodes = cluster ? await Promise.all(client.masters.map((node) => client.nodeClient(node))) : [client];
      return nodes.map((node) => adapted(node, false));
    },
    // What is asked in one tick leaves as one pipeline.
    pipelined: (commands) => Promise.all(commands.map(([name, ...words]) => client[name](...words).catch((error) => error))),
  };
  return new Proxy(methods, { get: (_, name) => methods[name] ?? client[name.toUpperCase()]?.bind(client) });
};

exports.connect = async ({ host, port, cluster, name }) => {
  const socket = { host, port };
  const client = cluster ? createCluster({ rootNodes: [{ socket }], defaults: { name } }) : createClient({ socket, name });
  client.on("error", (error) => console.error(String(error)));
  await client.connect();
  return adapted(client, cluster);
};
