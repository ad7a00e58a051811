import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { createInterface } from 'node:readline';
import { it } from 'node:test';

import Redis from 'ioredis';

import { TIMEOUT_MS, startCluster, startServers } from '../../console/cluster.js';

const WRITES = 200;

it('clients move to another node when theirs is killed', { timeout: 3 * TIMEOUT_MS }, async (test) => {
  const { nodes, stop } = await startCluster('--sentinel-name', 'shop', '--requirepass', 'secret');
  test.after(stop);
  const ports = nodes.map(({ port }) => port);
  // This client must learn the other nodes from the first.
  const sentinels = [{ host: '127.0.0.1', port: Number(ports[0]) }];
  const client = new Redis({ sentinels, name: 'shop', password: 'secret', sentinelPassword: 'secret' });
  test.after(() => client.disconnect());
  const writers = {
    ioredis: async (member) => {
      await client.sadd('ioredis', member);
      return /tcp_port:(\d+)/.exec(await client.info('server'))[1];
    },
  };
  for (const protocol of ['2', '3']) {
    const child = spawn('python', ['writer.py', protocol, ...ports], { stdio: ['pipe', 'pipe', 'inherit'] });
    test.after(() => child.kill());
    const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
    writers[`python-${protocol}`] = async (member) => {
      child.stdin.write(`${member}\n`);
      return (await lines.next()).value;
    };
  }
  for (let member = 0; member < WRITES; member++) {
    const writes = Object.values(writers).map((write) => write(member));
    if (member === WRITES / 2) nodes[0].kill();
    const used = await Promise.all(writes);
    if (member === 0) assert.deepEqual(new Set(used), new Set([ports[0]]));
    if (member === WRITES - 1) assert.ok(used.every((port) => ports.indexOf(port) > 0), String(used));
  }
  for (const key of Object.keys(writers)) assert.equal(await client.scard(key), WRITES, key);
});

it('a single server names its announced address', async (test) => {
  const { nodes: [node], stop } = await startServers(['--cluster-announce-hostname', 'db.test', '--cluster-announce-port', '7']);
  test.after(stop);
  assert.equal(node.cli('SENTINEL GET-MASTER-ADDR-BY-NAME mymaster'), 'db.test\n7');
});
