"""The Python side of the protocol that `applications` describes, and the checks that workloads share."""

import os
import select
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager
from pathlib import Path
from traceback import print_exception

URL = os.environ["REDIS_URL"]
WAIT_SECONDS = 60
# Workers record each run of a job in this file, so the count does not depend on the server.
RUNS = Path(tempfile.gettempdir()) / "runs"


def steps() -> Iterator[int]:
    """Counts from 0 until the input ends, and reports each finished iteration."""
    number = 0
    while not select.select([sys.stdin], [], [], 0)[0]:
        yield number
        os.write(sys.stdout.fileno(), b"step\n")
        number += 1


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise AssertionError(f"{what}: expected {wanted!r}, found {found!r}")


def in_threads(count: int, work: Callable[[int], int]) -> int:
    """Calls `work` with each thread's index and adds up the results. An exception ends the process."""
    with ThreadPoolExecutor(count) as pool:
        futures = [pool.submit(work, index) for index in range(count)]
        for future in as_completed(futures):
            if error := future.exception():
                print_exception(error)
                os._exit(1)
    return sum(future.result() for future in futures)


@contextmanager
def workers(*commands: list[str]) -> Iterator[None]:
    """Runs Python modules as worker processes. Each must survive the block and then stop cleanly."""
    processes = [
        subprocess.Popen([sys.executable, "-m", *command], stdin=subprocess.DEVNULL, stdout=sys.stderr)
        for command in commands
    ]
    yield
    for process in processes:
        expect("early exit status of a worker", process.poll(), None)
        process.terminate()
    for process in processes:
        expect("exit status of a worker", process.wait(WAIT_SECONDS), 0)


def record_run(job: str) -> None:
    with RUNS.open("a") as runs:
        runs.write(f"{job}\n")


def expect_one_run_each(jobs: Iterable[str]) -> None:
    found, wanted = Counter(RUNS.read_text().splitlines()), Counter(jobs)
    expect("jobs that never ran", list(wanted - found), [])
    expect("jobs that ran too often", list(found - wanted), [])
