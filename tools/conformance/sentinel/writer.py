"""Adds each line of its input to a set through redis-py, and prints the port of the node that it uses."""

import sys
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

protocol, *ports = map(int, sys.argv[1:])
options = {"protocol": protocol, "password": "secret", "socket_timeout": 120, "retry": Retry(NoBackoff(), 0)}
sentinel = redis.Sentinel([("127.0.0.1", port) for port in ports], sentinel_kwargs=options, **options)
client = sentinel.master_for("shop")
for line in sys.stdin:
    # The library's own retries would use the old address. Only a new command asks the sentinels again.
    while True:
        try:
            client.sadd(f"python-{protocol}", line)
            print(client.info("server")["tcp_port"], flush=True)
            break
        except redis.ConnectionError:
            time.sleep(0.1)
