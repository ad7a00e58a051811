"""redis-py's Lock: threads increment counters with GET and SET under locks. No two hold one lock."""

import random
import threading

from redis import Redis

from protocol import URL, WAIT_SECONDS, expect, in_threads, steps

THREADS = 6
# Enough locks that the killed node leads some of them.
LOCKS = 12

client = Redis.from_url(URL)
holders = [threading.Lock() for _ in range(LOCKS)]


def counter(number: int) -> int:
    return int(client.get(f"counter:{number}") or 0)


def work(_thread: int) -> int:
    count = 0
    for _ in steps():
        number = random.randrange(LOCKS)
        with client.lock(f"lock:{number}", timeout=WAIT_SECONDS, blocking_timeout=WAIT_SECONDS) as lock:
            expect(f"lock {number} has no other holder", holders[number].acquire(blocking=False), True)
            value = counter(number)
            lock.extend(1)
            client.set(f"counter:{number}", value + 1)
            holders[number].release()
        count += 1
    return count


def main() -> None:
    count = in_threads(THREADS, work)
    expect("sum of the counters", sum(map(counter, range(LOCKS))), count)
    expect("locks left", client.keys("lock:*"), [])
    print(f"{count} critical sections did not overlap")


main()
