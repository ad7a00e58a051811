// Servers on loopback, for the tests of the console and of Sentinel clients.

import { execFileSync, spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';

const SERVER = process.env.SERVER ?? fileURLToPath(new URL('../../target/debug/pinion', import.meta.url));
/** The time for any one step. It is long, because the machine may be busy. */
export const TIMEOUT_MS = 120_000;

/** The ports are below the ephemeral range, so no other socket gets one before its node has bound it. */
async function freeAddresses(count) {
  const addresses = [];
  for (let port = 20_000 + randomInt(10_000); addresses.length < count; port++) {
    const server = createServer().listen(port, '127.0.0.1');
    const isFree = await once(server, 'listening').then(() => true, () => false);
    await once(server.close(), 'close');
    if (isFree) addresses.push(`127.0.0.1:${port}`);
  }
  return addresses;
}

/** Resolves to the console's address and a client when the server is ready. */
function ready(child) {
  return new Promise((resolve, reject) => {
    let log = '';
    const fail = (why) => reject(new Error(`the server did not start (${why}):\n${log}`));
    setTimeout(fail, TIMEOUT_MS, 'timeout').unref();
    child.on('error', fail).on('exit', fail);
    child.stderr.on('data', (text) => (log += text));
    child.stdout.on('data', (text) => {
      log += text;
      const port = /ready on [\d.]+:(\d+):/.exec(log)?.[1];
      // Each line is a command, in the quoting of redis-cli.
      const cli = (...lines) =>
        execFileSync('redis-cli', ['-p', port], { input: lines.join('\n'), encoding: 'utf8', timeout: TIMEOUT_MS }).trim();
      const gateway = (name) => new RegExp(`${name} gateway on (\\S+)`).exec(log)[1];
      if (port) resolve({ url: /console on (\S+)/.exec(log)[1], port, cli, gateway, kill: () => child.kill('SIGKILL') });
    });
  });
}

/** Starts one server for each list of flags. */
export async function startServers(...flagLists) {
  const directory = mkdtempSync(join(tmpdir(), 'pinion-console-'));
  const cpu = /Cpus_allowed_list:\s*(\d+)/.exec(readFileSync('/proc/self/status', 'utf8'))[1];
  const children = flagLists.map((flags, index) => spawn(SERVER, [
    '--data-dir', join(directory, String(index)), '--port', '0', '--admin-port', '0', '--cores', cpu,
    '--memory', '256MiB', '--groups', '6', '--request-timeout', String(TIMEOUT_MS), ...flags,
  ]));
  const closed = children.map((child) => new Promise((resolve) => child.on('close', resolve)));
  async function stop() {
    children.forEach((child) => child.kill('SIGKILL'));
    await Promise.all(closed);
    rmSync(directory, { recursive: true, force: true });
  }
  try {
    return { nodes: await Promise.all(children.map(ready)), stop };
  } catch (error) {
    await stop();
    throw error;
  }
}

export async function startCluster(...flags) {
  const peers = await freeAddresses(3);
  const gateways = ['--dynamodb-port', '0', '--s3-port', '0', '--sqs-port', '0'];
  return startServers(...peers.map((peer) => ['--nodes', peers.join(' '), '--node', peer, ...flags, ...(peer === peers[0] ? gateways : [])]));
}
