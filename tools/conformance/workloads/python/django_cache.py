"""Django's Redis cache: `set_many` is atomic, `incr` and `add` apply once, and no entry is lost."""

import time

from django.conf import settings
from django.core.cache import cache

from protocol import URL, expect, in_threads, steps

THREADS = 4
# All threads overwrite these keys, which are spread over the groups.
SHARED = [f"shared:{number}" for number in range(8)]
TIMEOUT_SECONDS = 3600

entries: dict[str, object] = {}


def work(thread: int) -> int:
    count = 0
    for step in steps():
        cache.set_many(dict.fromkeys(SHARED, (thread, step)), TIMEOUT_SECONDS)
        values = list(cache.get_many(SHARED).values())
        expect("values of one set_many", values, [values[0]] * len(SHARED))

        kept, dropped = f"kept:{thread}:{step}", [f"dropped:{thread}:{number}" for number in range(3)]
        entries[kept] = {"thread": thread, "step": step}
        expect("first add", cache.add(kept, entries[kept], TIMEOUT_SECONDS), True)
        expect("second add", cache.add(kept, "other"), False)
        cache.set_many(dict.fromkeys(dropped, step))
        cache.delete_many(dropped)
        expect("deleted entries", cache.get_many(dropped), {})
        cache.incr("steps")
        count += 1
    return count


def main() -> None:
    backend = "django.core.cache.backends.redis.RedisCache"
    settings.configure(CACHES={"default": {"BACKEND": backend, "LOCATION": URL}})
    cache.set("steps", 0, None)
    count = in_threads(THREADS, work)
    expect("counter", cache.get("steps"), count)
    found = cache.get_many(entries)
    expect("lost or changed entries", [key for key in entries if found.get(key) != entries[key]], [])

    expect("touch", [cache.touch(key, 1) for key in SHARED], [True] * len(SHARED))
    time.sleep(1.5)
    expect("expired entries", cache.get_many(SHARED), {})
    cache.clear()
    expect("entries after clear", cache.get_many(entries), {})
    print(f"{count} rounds saw no partial set_many and lost no entry or increment")


main()
