// BullMQ with two workers: plain, prioritized, delayed and retried jobs, and flows. Each job succeeds
// exactly once. The queue's name has no hash tag, so its keys are in several groups.
import assert from "node:assert/strict";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { failOnError, finish, runSteps, url, WAIT_MS } from "./protocol.mjs";

const queueName = "work";
const connection = { url };
const queue = failOnError(new Queue(queueName, { connection }));
const events = failOnError(new QueueEvents(queueName, { connection, lastEventId: "0" }));
const flows = failOnError(new FlowProducer({ connection }));
const added = [];
const succeeded = [];

async function work(job) {
  if (job.attemptsMade + 1 < job.opts.attempts) throw new Error("only the last attempt succeeds");
  await job.updateProgress(50);
  const children = Object.values(await job.getChildrenValues());
  succeeded.push(job.name);
  return children.reduce((sum, value) => sum + value, job.data.number);
}

function describe(name, number, opts = {}) {
  added.push(name);
  return { queueName, name, data: { number }, opts };
}

async function addAndAwait(number) {
  const kinds = [{}, { priority: 1 + (number % 3) }, { delay: 20 }, { attempts: 2, backoff: 10 }];
  const opts = kinds[number % (kinds.length + 1)];
  if (opts) {
    const { name, data } = describe(`job ${number}`, number, opts);
    const job = await queue.add(name, data, opts);
    assert.equal(await job.waitUntilFinished(events, WAIT_MS), number);
  } else {
    const children = [1, 2].map((child) => describe(`child ${number} ${child}`, child));
    const { job } = await flows.add({ ...describe(`parent ${number}`, number), children });
    assert.equal(await job.waitUntilFinished(events, WAIT_MS), number + 3);
  }
}

const workers = [1, 2].map(() => failOnError(new Worker(queueName, work, { connection, concurrency: 3 })));
await runSteps(6, addAndAwait);
await Promise.all(workers.map((worker) => worker.close()));

assert.deepEqual(succeeded.sort(), added.sort());
const counts = Object.entries(await queue.getJobCounts()).filter(([, count]) => count > 0);
assert.deepEqual(counts, [["completed", added.length]]);
finish(`${added.length} jobs succeeded once each`);
