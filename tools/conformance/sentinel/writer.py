"""Adds each line of its input to a set through redis-py, and prints the port of the node that it uses."""

import sys

import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

protocol, *ports = map(int, sys.argv[1:])
options = {"protocol": protocol, "password": "secret", "socket_timeout": 120}
sentinel = redis.Sentinel([("127.0.0.1", port) for port in ports], sentinel_kwargs=options, **options)
client = sentinel.master_for("shop", retry=Retry(ConstantBackoff(0.1), 100))
for line in sys.stdin:
    client.sadd(f"python-{protocol}", line)
    print(client.info("server")["tcp_port"], flush=True)
