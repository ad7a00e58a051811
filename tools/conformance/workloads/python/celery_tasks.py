"""Celery with Redis as broker and result backend: chords on two workers. Each task runs exactly once."""

from celery import Celery, chord

from protocol import URL, WAIT_SECONDS, expect, expect_one_run_each, record_run, steps, workers

WIDTH = 3

app = Celery("celery_tasks", broker=URL, backend=URL)


def square(job: str, number: int) -> int:
    record_run(job)
    return number * number


def add(numbers: list[int], job: str) -> int:
    record_run(job)
    return sum(numbers)


square_task = app.task(square, name="square")
add_task = app.task(add, name="add", acks_late=True)


def main() -> None:
    jobs: list[str] = []
    worker = ["celery", "--app=celery_tasks", "worker", "--concurrency=2"]
    with workers([*worker, "--hostname=first"], [*worker, "--hostname=second"]):
        for step in steps():
            parts = {f"square {step} {number}": number for number in range(step, step + WIDTH)}
            result = chord(square_task.s(*part) for part in parts.items())(add_task.s(f"add {step}"))
            expect(f"chord {step}", result.get(WAIT_SECONDS), sum(number**2 for number in parts.values()))
            jobs += [*parts, f"add {step}"]
    expect_one_run_each(jobs)
    # Workers put unacknowledged tasks back into the queue when they stop.
    expect("tasks left in the broker", app.backend.client.exists("celery", "unacked"), 0)
    print(f"{len(jobs)} tasks ran once each")


if __name__ == "__main__":
    main()
