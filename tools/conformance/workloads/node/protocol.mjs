// The Node.js side of the protocol that `applications` describes.
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";

export const url = process.env.REDIS_URL;
export const WAIT_MS = 60_000;

let inputEnded = false;
process.stdin.on("end", () => (inputEnded = true)).resume();

/** Calls `step` with 0, 1, 2 and so on, in `concurrency` loops, until the input ends. Returns the count. */
export async function runSteps(concurrency, step) {
  let count = 0;
  const loop = async () => {
    while (!inputEnded) {
      await step(count++);
      process.stdout.write("step\n");
    }
  };
  await Promise.all(Array.from({ length: concurrency }, loop));
  return count;
}

/** Waits until `condition` holds. */
export async function until(what, condition) {
  const end = Date.now() + WAIT_MS;
  while (!(await condition())) {
    if (Date.now() > end) throw new Error(`timed out waiting for ${what}`);
    await sleep(5);
  }
}

/** Makes an `error` event of `emitter` end the process. Returns `emitter`. */
export function failOnError(emitter) {
  return emitter.on("error", (error) => {
    process.stderr.write(`${error.stack}\n`);
    process.exit(1);
  });
}

export function finish(summary) {
  process.stdout.write(`${summary}\n`, () => process.exit(0));
}
