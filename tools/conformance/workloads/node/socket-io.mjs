// Two Socket.IO servers joined by the Redis adapter, each with a client in a room and one outside it.
// Every broadcast reaches each client in the room once and in order, and no other client.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { createAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";
import { io as connect } from "socket.io-client";
import { failOnError, finish, runSteps, until, url, WAIT_MS } from "./protocol.mjs";

async function startClient(port, room) {
  const socket = connect(`http://127.0.0.1:${port}`, { auth: { room }, forceNew: true });
  const received = [];
  socket.on("news", (number, acknowledge) => {
    received.push(number);
    acknowledge(socket.id);
  });
  await once(socket, "connect");
  return { id: socket.id, received };
}

async function startServer() {
  const [publisher, subscriber] = await Promise.all([1, 2].map(() => failOnError(createClient({ url })).connect()));
  const http = createServer();
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber) });
  server.on("connection", (socket) => socket.join(socket.handshake.auth.room));
  await once(http.listen(0, "127.0.0.1"), "listening");
  const { port } = http.address();
  return { server, member: await startClient(port, "news"), outsider: await startClient(port, "other") };
}

const sites = [await startServer(), await startServer()];
const members = sites.map(({ member }) => member.id).sort();
await until("both subscriptions", async () => (await sites[0].server.sockets.adapter.serverCount()) === 2);

// Both requests count the servers with PUBSUB NUMSUB, and wait for an answer from each.
const count = await runSteps(1, async (number) => {
  const room = sites[number % sites.length].server.to("news");
  assert.deepEqual((await room.timeout(WAIT_MS).emitWithAck("news", number)).sort(), members);
  assert.deepEqual((await room.fetchSockets()).map(({ id }) => id).sort(), members);
});

for (const { member, outsider } of sites) {
  assert.deepEqual(member.received, [...Array(count).keys()]);
  assert.deepEqual(outsider.received, []);
}
finish(`${count} broadcasts reached both servers' clients once each`);
