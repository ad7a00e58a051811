// Completes empty BullMQ jobs from a backlog. `pinion-bench peers bullmq` installs and runs it.
//
//   node jobs.mjs PORT SECONDS
//
// It warms up for SECONDS, measures for SECONDS, and drains the queue. It prints the measured rate and
// the number of jobs in all three phases. The queue has no hash tag, so its keys are in several groups.
import assert from "node:assert/strict";
import { once } from "node:events";
import { performance } from "node:perf_hooks";
import process from "node:process";
import { setTimeout } from "node:timers";
import { Queue, Worker } from "bullmq";

const CONCURRENCY = 50;
const BACKLOG = 400;
const BATCH = Array.from({ length: 50 }, () => ({ name: "empty", data: {}, opts: { removeOnComplete: true } }));
const OVERTIME_SECONDS_MAX = 60;

/** @param {Error} error */
function fail(error) {
  process.stderr.write(`${error.message}\n`);
  process.exit(1);
}

const [port, seconds] = process.argv.slice(2).map(Number);
assert(port > 0 && seconds > 0, "usage: node jobs.mjs PORT SECONDS");
setTimeout(fail, (2 * seconds + OVERTIME_SECONDS_MAX) * 1000, new Error("the jobs did not complete")).unref();

let added = 0;
let completed = 0;
const connection = { host: "127.0.0.1", port };
const queue = new Queue("work", { connection }).on("error", fail);
const worker = new Worker("work", async () => {}, { connection, concurrency: CONCURRENCY })
  .on("error", fail)
  .on("failed", (_job, error) => fail(error))
  .on("completed", () => completed++);

/**
 * Keeps the backlog full for `seconds`, and until at least one job has completed.
 * @returns {Promise<number>} completed jobs per second
 */
async function produce() {
  const before = completed;
  const start = performance.now();
  const elapsed = () => (performance.now() - start) / 1000;
  while (elapsed() < seconds || completed === before) {
    if (added - completed < BACKLOG) {
      added += BATCH.length;
      await queue.addBulk(BATCH);
    } else {
      await once(worker, "completed");
    }
  }
  return (completed - before) / elapsed();
}

await worker.waitUntilReady();
await produce();
const rate = await produce();
while (completed < added) await once(worker, "completed");
await worker.close();
assert.equal(completed, added);
assert.equal(await queue.count(), 0);
await queue.close();
process.stdout.write(`rate=${rate} jobs=${completed}\n`);
