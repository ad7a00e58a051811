"""RQ with two forking workers: pairs of jobs, where the second depends on the first. Each runs once."""

from redis import Redis
from rq import Queue

from protocol import URL, WAIT_SECONDS, expect, expect_one_run_each, in_threads, record_run, steps, workers

# The default socket timeout is shorter than the wait for a result.
connection = Redis.from_url(URL, socket_timeout=2 * WAIT_SECONDS)
# Each producer has its own queue. If two workers release dependent jobs of one queue at the same time,
# RQ leaves one job to its periodic cleanup, on Redis too.
queues = [Queue(name, connection=connection) for name in ("high", "low")]
jobs: list[str] = []


def shout(job: str) -> str:
    record_run(job)
    return job.upper()


def produce(producer: int) -> int:
    count = 0
    for step in steps():
        names = [f"first {producer} {step}", f"second {producer} {step}"]
        first = queues[producer].enqueue("rq_jobs.shout", names[0])
        second = queues[producer].enqueue("rq_jobs.shout", names[1], depends_on=first)
        for name, job in zip(names, (first, second), strict=True):
            result = job.latest_result(timeout=WAIT_SECONDS)
            outcome = (job.get_status().value, result and result.return_value)
            expect(f"outcome of {name}", outcome, ("finished", name.upper()))
        jobs.extend(names)
        count += len(names)
    return count


def main() -> None:
    worker = ["rq.cli", "worker", f"--url={URL}", "--quiet"]
    # A worker waits with BLPOP for several queues, and with BLMOVE for one.
    with workers([*worker, "high", "low"], [*worker, "low"]):
        count = in_threads(len(queues), produce)
    expect_one_run_each(jobs)
    expect("finished jobs", sum(queue.finished_job_registry.count for queue in queues), count)
    for queue in queues:
        others = (queue, queue.started_job_registry, queue.deferred_job_registry, queue.failed_job_registry)
        expect("queued, started, deferred and failed jobs", [other.count for other in others], [0, 0, 0, 0])
    print(f"{count} jobs ran once each")


if __name__ == "__main__":
    main()
