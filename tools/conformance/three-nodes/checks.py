"""Checks Redis Cluster clients against three real nodes. The script `run` prepares the drivers.

Each client gets a new cluster. It must see all primaries and every key exactly once: at first, after
the node that it was given has been killed, and after that node has returned. Then a read replica joins,
and a new instance of the client reads from replicas. It must again see every key exactly once.

A driver takes a host and a port as arguments, and then `replicas` if it is to read from replicas. It
answers each line of its input with `ok RESULT` or `error TEXT`:

    set KEY      writes the key with its name as the value
    get KEY      the value
    primaries    the number of primaries that the library knows
    count        the sum of DBSIZE over them
    scan         the keys of a scan of the whole cluster
"""

import argparse
import os
import random
import re
import select
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

DRIVERS = {
    "redis-py-5": ["env", "PYTHONPATH=redis-py-5", sys.executable, "driver.py"],
    "redis-py-8": [sys.executable, "driver.py"],
    "ioredis-5": ["node", "driver.mjs", "ioredis-5"],
    "ioredis-6": ["node", "driver.mjs", "ioredis-6"],
    "node-redis-4": ["node", "driver.mjs", "node-redis-4"],
    "node-redis-6": ["node", "driver.mjs", "node-redis-6"],
    "go-redis": ["go-redis/driver"],
    "lettuce": ["java", "-cp", "lettuce:lettuce/lib/*", "Driver"],
    "redisson": ["java", "-cp", "redisson:redisson/lib/*", "Driver"],
    "jedis": ["java", "-cp", "jedis:jedis/lib/*", "Driver"],
}
# These read from voting followers too. The others are told only of read replicas.
READS_FOLLOWERS = {"lettuce", "go-redis"}
# Each redis-cli run has its own form of address: the host for `bind` and `nodes`, and more flags.
ADDRESSES = {
    "redis-cli": ("127.0.0.1", []),
    "redis-cli-ipv6": ("::1", []),
    "redis-cli-names": ("localhost", ["--cluster-announce-hostname", "localhost"]),
}
READ_REPLICA = 3
GROUPS = 6
SLOTS = 16384
KEYS_PER_PHASE = 200
# No step is timed. This only ends a run that hangs. go-redis refreshes its slot map once a minute.
WAIT_SECONDS = 90
# Each port is tried once. Linux gives ports from 32768 up to outgoing connections, which could take one
# before its node starts.
PORTS = iter(random.sample(range(10000, 20000), 10000))


class Failure(Exception):
    """A check has failed."""


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failure(f"{what}: expected {wanted!r}, found {found!r}")


def eventually[T](check: Callable[[], T], seconds: int = WAIT_SECONDS) -> T:
    """Repeats `check` until it raises no Failure."""
    end = time.monotonic() + seconds
    while True:
        try:
            return check()
        except Failure:
            if time.monotonic() > end:
                raise
            time.sleep(0.1)


def free_port(host: str) -> str:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    for port in PORTS:
        with suppress(OSError), socket.create_server((host, port), family=family):
            return str(port)
    raise Failure(f"no free port on {host}")


def kill(process: subprocess.Popen[str]) -> None:
    process.kill()
    process.wait()


def redis_cli(*arguments: str, lines: str = "") -> str:
    command = ["redis-cli", *arguments]
    done = subprocess.run(
        command, input=lines, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False
    )
    return done.stdout + done.stderr


class Cluster:
    """Three nodes on free ports, and ports for a read replica. The nodes end with `cleanup`."""

    def __init__(self, server: str, cleanup: ExitStack, host: str, flags: list[str]) -> None:
        self.server, self.cleanup, self.host, self.flags = server, cleanup, host, flags
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="pinion-clients.")))
        ports = [free_port(host) for _ in range(8)]
        self.ports = ports[:4]
        self.peers = [f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for port in ports[4:]]
        self.processes = [self.start(node) for node in range(3)]

    def start(self, node: int) -> subprocess.Popen[str]:
        cpus = sorted(os.sched_getaffinity(0))
        settings = {
            "data-dir": self.directory / str(node),
            "cores": cpus[node % len(cpus)],
            "memory": "128MiB",
            "groups": GROUPS,
            "bind": self.host,
            "port": self.ports[node],
            "node": self.peers[node],
            "cluster-enabled": "yes",
        }
        if node == READ_REPLICA:
            settings |= {"join": self.peers[1], "read-replica": "yes"}
        else:
            settings |= {"nodes": " ".join(self.peers[:READ_REPLICA])}
        command = [self.server, *(f"--{name}={value}" for name, value in settings.items()), *self.flags]
        with (self.directory / f"{node}.log").open("a") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log, text=True)
        self.cleanup.callback(kill, process)
        return process

    def ask(self, node: int, *words: str, lines: str = "") -> str:
        return redis_cli("-h", self.host, "-p", self.ports[node], *words, lines=lines)

    def start_read_replica(self) -> subprocess.Popen[str]:
        process = self.start(READ_REPLICA)

        def is_listed() -> None:
            for node in range(READ_REPLICA + 1):
                listed = re.findall(r"slave \w+ 0 0 \d+ connected", self.ask(node, "CLUSTER", "NODES"))
                expect(f"replicas that node {node} reports", len(listed), 1)

        eventually(is_listed)
        return process

    def replica_reads(self) -> list[int]:
        """The reads that each node has served from its own replicas."""
        infos = (self.ask(node, "INFO", "stats") for node in range(READ_REPLICA + 1))
        return [int(re.findall(r"replica_reads:(\d+)", info)[0]) for info in infos]

    def slots(self, node: int) -> list[int]:
        """How many slots each primary has, as `node` reports."""
        lines = self.ask(node, "CLUSTER", "NODES").splitlines()
        ranges = (re.findall(r" (\d+)-(\d+)", line) for line in lines)
        return [sum(int(last) - int(first) + 1 for first, last in own) for own in ranges if own]

    def await_balance(self, *nodes: int) -> None:
        """Waits until these nodes all report the same layout, with the groups spread over them."""

        def layout(node: int) -> str:
            slots = self.slots(node)
            expect(f"primaries that node {node} reports", len(slots), len(nodes))
            expect("slots are spread", max(slots) - min(slots) <= 2 * SLOTS // GROUPS + 2, True)
            expect("all slots are served", f"slots_ok:{SLOTS}" in self.ask(node, "CLUSTER", "INFO"), True)
            lines = [line.split() for line in self.ask(node, "CLUSTER", "NODES").splitlines()]
            return str(sorted((words[0], words[8:]) for words in lines))

        def is_stable() -> None:
            layouts = {layout(node) for node in nodes}
            time.sleep(3)
            expect("distinct layouts", len(layouts | {layout(node) for node in nodes}), 1)

        eventually(is_stable)

    def verify(self, check: Callable[[int], None], *nodes: int) -> None:
        """Runs `check` with the number of `nodes`. A busy machine can make leaderships move meanwhile,
        which changes the totals. So a failure counts if there was no election, or after three tries."""

        def epoch() -> list[str]:
            return re.findall(r"current_epoch:(\d+)", self.ask(nodes[0], "CLUSTER", "INFO"))

        for tries_left in (2, 1, 0):
            self.await_balance(*nodes)
            before = epoch()
            try:
                return check(len(nodes))
            except Failure:
                if epoch() == before or not tries_left:
                    raise

    def logs(self) -> str:
        return "".join(
            log.read_text(errors="replace")[-1500:] for log in sorted(self.directory.glob("*.log"))
        )


class Driver:
    """A client library in its own process, connected to the first node."""

    def __init__(self, command: list[str], cluster: Cluster, *options: str) -> None:
        with (cluster.directory / "driver.log").open("a") as log:
            command = [*command, cluster.host, cluster.ports[0], *options]
            pipe = subprocess.PIPE
            self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, text=True)
        cluster.cleanup.callback(kill, self.process)
        self.keys: list[str] = []
        self.errors = 0

    def ask(self, line: str) -> str:
        assert self.process.stdin and self.process.stdout
        print(line, file=self.process.stdin, flush=True)
        if not select.select([self.process.stdout], [], [], WAIT_SECONDS)[0]:
            raise TimeoutError(f"{line}: no answer")
        status, _, result = self.process.stdout.readline().strip().partition(" ")
        if not status:
            raise EOFError(f"{line}: the driver has ended")
        if status != "ok":
            self.errors += 1
            raise Failure(f"{line}: {result}")
        return str(result)

    def write(self, count: int) -> None:
        """Writes new keys. Repeats a write that fails, as an application does."""
        for _ in range(count):
            eventually(lambda: self.ask(f"set key:{len(self.keys)}"))
            self.keys.append(f"key:{len(self.keys)}")

    def verify(self, primaries: int) -> None:
        """Checks every acknowledged write. The reads also bring the library's slot map up to date."""
        for key in self.keys:
            expect(key, eventually(partial(self.ask, f"get {key}")), key)
        eventually(lambda: expect("primaries", self.ask("primaries"), str(primaries)), seconds=10)
        expect("sum of DBSIZE", eventually(lambda: self.ask("count")), str(len(self.keys)))
        scanned = eventually(lambda: self.ask("scan")).split()
        expect("keys scanned", len(scanned), len(self.keys))
        expect("keys missed by the scan", set(self.keys) - set(scanned), set())


def check_replica_reads(cluster: Cluster, client: str, keys: list[str]) -> str:
    read_replica = cluster.start_read_replica()
    cluster.await_balance(0, 1, 2)
    driver = Driver(DRIVERS[client], cluster, "replicas")
    driver.keys = keys
    driver.write(KEYS_PER_PHASE)
    cluster.verify(driver.verify, 0, 1, 2)

    by_followers = by_read_replica = 0
    for leader in range(READ_REPLICA):
        before = cluster.replica_reads()
        for key in cluster.ask(leader, "KEYS", "*").split():
            expect(key, driver.ask(f"get {key}"), key)
        served = [after - earlier for after, earlier in zip(cluster.replica_reads(), before, strict=True)]
        by_followers += sum(served[:READ_REPLICA]) - served[leader]
        by_read_replica += served[READ_REPLICA]
    expect("the read replica serves reads", by_read_replica > 0, True)
    if client in READS_FOLLOWERS:
        expect("followers serve reads", by_followers > 0, True)
    result = f"of {len(keys)} reads, followers served {by_followers} and the read replica {by_read_replica}"

    kill(read_replica)
    cluster.verify(driver.verify, 0, 1, 2)
    return result


def check_library(cluster: Cluster, client: str) -> str:
    driver = Driver(DRIVERS[client], cluster)
    driver.write(KEYS_PER_PHASE)
    cluster.verify(driver.verify, 0, 1, 2)

    kill(cluster.processes[0])
    killed_at, errors = time.monotonic(), driver.errors
    driver.write(KEYS_PER_PHASE)
    seconds, errors = time.monotonic() - killed_at, driver.errors - errors
    cluster.verify(driver.verify, 1, 2)

    cluster.processes[0] = cluster.start(0)
    driver.write(KEYS_PER_PHASE)
    cluster.verify(driver.verify, 0, 1, 2)
    kill(driver.process)
    reads = check_replica_reads(cluster, client, driver.keys)
    return f"{KEYS_PER_PHASE} writes after the kill took {seconds:.1f} s and met {errors} errors; {reads}"


def check_redis_cli(cluster: Cluster) -> str:
    keys = [f"key:{number}" for number in range(1000)]
    written = cluster.ask(0, "-c", lines="".join(f"SET {key} {key}\n" for key in keys))
    expect("writes that followed their redirects", written.split().count("OK"), len(keys))

    def verify(primaries: int) -> None:
        address = f"{cluster.host}:{cluster.ports[2]}"
        check = redis_cli("--cluster", "check", address)
        for line in ("All nodes agree about slots configuration", f"All {SLOTS} slots covered"):
            expect(f"{line!r} in {check}", line in check, True)
        totals = re.findall(r"(\d+) keys in (\d+) masters", redis_cli("--cluster", "info", address))
        expect("keys and primaries", totals, [(str(len(keys)), str(primaries))])
        called = redis_cli("--cluster-only-masters", "--cluster", "call", address, "KEYS", "*")
        listed = re.findall(r"key:\d+", called)
        expect("KEYS on all primaries lists each key once", sorted(listed) == sorted(keys), True)

    def is_covered() -> None:
        expect("slots covered", sum(cluster.slots(2)), SLOTS)

    cluster.verify(verify, 0, 1, 2)
    kill(cluster.processes[0])
    # The election takes about a second.
    for _ in range(60):
        is_covered()
        time.sleep(0.025)
    cluster.verify(verify, 1, 2)

    kill(cluster.processes[1])
    eventually(lambda: expect("state", cluster.ask(2, "CLUSTER", "INFO").split()[0], "cluster_state:fail"))
    eventually(
        lambda: expect("GET", cluster.ask(2, "GET", keys[0]).strip(), "CLUSTERDOWN The cluster is down")
    )
    is_covered()

    cluster.processes[:2] = [cluster.start(0), cluster.start(1)]
    cluster.verify(verify, 0, 1, 2)
    cluster.start_read_replica()
    cluster.verify(verify, 0, 1, 2)
    return "check, info and call agree with 3 nodes, 2 nodes and a read replica; 1 node answers CLUSTERDOWN"


def passes(server: str, client: str) -> bool:
    with ExitStack() as cleanup:
        cluster = Cluster(server, cleanup, *ADDRESSES.get(client, ADDRESSES["redis-cli"]))
        try:
            cluster.await_balance(0, 1, 2)
            result = check_library(cluster, client) if client in DRIVERS else check_redis_cli(cluster)
        except (Failure, TimeoutError, EOFError) as failure:
            print(f"{cluster.logs()}\nFAILED {client}: {failure}", flush=True)
            return False
        print(f"ok     {client}: {result}", flush=True)
        return True


def main() -> None:
    clients = [*ADDRESSES, *DRIVERS]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("server", help="the pinion program")
    parser.add_argument("clients", nargs="*", help=f"any of {', '.join(clients)}; by default all")
    options = parser.parse_args()
    if unknown := set(options.clients) - set(clients):
        parser.error(f"unknown client {', '.join(sorted(unknown))}: choose from {', '.join(clients)}")
    # Ending by an exception stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    results = [passes(options.server, client) for client in options.clients or clients]
    sys.exit(0 if all(results) else 1)


main()
