"""huey with jobs of 1 MB that fail once. Each waits for its retry as a member of a sorted set."""

import hashlib
import random

from huey import RedisHuey
from huey.api import Task

from protocol import URL, WAIT_SECONDS, expect, expect_one_run_each, in_threads, record_run, steps, workers

JOB_BYTES = 1_000_000
PRODUCERS = 4

# A result appears only after the last attempt.
huey = RedisHuey("retries", url=f"{URL}?socket_timeout={WAIT_SECONDS}", store_intermediate_errors=False)
attempts: list[str] = []


def digest(job: str, payload: bytes, task: Task) -> str:
    record_run(f"{job} with {task.retries} retries left")
    if task.retries:
        raise RuntimeError("the first attempt fails on purpose")
    return hashlib.sha256(payload).hexdigest()


# huey names a task after its module, which is __main__ in the producer.
digest.__module__ = "huey_retries"
enqueue = huey.task(retries=1, retry_delay=1, context=True)(digest)


def produce(producer: int) -> int:
    count = 0
    for step in steps():
        job = f"job {producer} {step}"
        payload = random.Random(job).randbytes(JOB_BYTES)
        result = enqueue(job, payload).get(blocking=True, timeout=WAIT_SECONDS, max_delay=0.2)
        expect(f"result of {job}", result, hashlib.sha256(payload).hexdigest())
        attempts.extend(f"{job} with {left} retries left" for left in (1, 0))
        count += 1
    return count


def main() -> None:
    consumer = ["huey.bin.huey_consumer", "huey_retries.huey", "--quiet", "--graceful-signal=TERM"]
    with workers(consumer, consumer):
        count = in_threads(PRODUCERS, produce)
    expect_one_run_each(attempts)
    left = [huey.pending_count(), huey.scheduled_count(), huey.result_count()]
    expect("queued jobs, scheduled jobs and unread results", left, [0, 0, 0])
    print(f"{count} jobs of 1 MB were retried once each")


if __name__ == "__main__":
    main()
