"""Drives redis-py for checks.py, which describes the protocol.

python driver.py HOST PORT [replicas]
"""

import sys
from collections.abc import Callable

from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException, RedisError

client = RedisCluster(
    host=sys.argv[1], port=int(sys.argv[2]), decode_responses=True, read_from_replicas=len(sys.argv) > 3
)
commands: dict[str, Callable[[str], object]] = {
    "set": lambda key: client.set(key, key),
    "get": client.get,
    "primaries": lambda _: len(client.get_primaries()),  # type: ignore[no-untyped-call]
    "count": lambda _: client.dbsize(target_nodes=RedisCluster.PRIMARIES),
    "scan": lambda _: " ".join(client.scan_iter()),
}

for line in sys.stdin:
    command, _, key = line.strip().partition(" ")
    try:
        print("ok", commands[command](key), flush=True)
    except (RedisError, RedisClusterException) as error:
        print("error", repr(error), flush=True)
