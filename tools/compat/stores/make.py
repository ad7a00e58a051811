#!/usr/bin/env -S python3 -B
"""Writes test stores with release 0.2 or later, kills it with SIGKILL, and archives them.

    tools/compat/stores/make.py BIN_DIR COMMIT [KIND...]

BIN_DIR holds the release's pinion and pinionctl. COMMIT names the archives, which go to
tools/testdata/compat/stores. The script needs curl with HTTP/2, faketime, GNU tar, zstd and 2 CPUs.
tools/tests/it/compat/recorded.rs opens the archives, and describes their contents.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import gateway_data
import redis_data
import transactions
from client import Client, Step
from nodes import Nodes

OUTPUT = Path(__file__).resolve().parents[2] / "testdata/compat/stores"


@dataclass
class Shape:
    nodes: int
    cores: int
    # Whether the primary has logged the commit of the interrupted transaction.
    is_committed: bool


KINDS = {
    "single": Shape(nodes=1, cores=2, is_committed=True),
    "encrypted": Shape(nodes=1, cores=1, is_committed=False),
    "cluster": Shape(nodes=3, cores=1, is_committed=False),
}


def require(condition: object, complaint: str) -> None:
    if not condition:
        sys.exit(f"make.py: {complaint}")


def record(nodes: Nodes, *parts: Callable[[Client], None]) -> list[Step]:
    client = nodes.client()
    for part in parts:
        part(client)
    return client.steps


def read_transaction(client: Client) -> None:
    redis_data.read_database(client, redis_data.TRANSACTION_DATABASE)


def fill(nodes: Nodes, kind: str) -> None:
    def back_up() -> None:
        if kind != "cluster":
            print(nodes.online("backup", "create", "--to", "backup", *nodes.key_flags()), end="")

    def split(slot: int) -> None:
        if kind == "cluster":
            nodes.online("range", "split", str(slot))

    # The scheduler would merge the small ranges again.
    nodes.online("cluster", "settings", "scheduler", "no")
    client = nodes.client()
    redis_data.write_flushed_away(client)
    nodes.flush()
    redis_data.write_tables(client)
    gateway_data.write_tables(client, has_large_object=kind == "single")
    split(6000)
    # The memtable flushes that FLUSHDB causes must end first.
    time.sleep(5)
    nodes.flush()
    transactions.flush_while_prepared(nodes)
    split(10000)
    redis_data.write_databases(client)
    back_up()
    redis_data.write_log(client)
    gateway_data.write_log(client)
    back_up()


def check_placement(nodes: Nodes) -> None:
    """Checks that the killed nodes hold the data where its names say, and in both forms."""
    require(transactions.is_prepared_in_tables(nodes), "no transaction is prepared in the tables")
    for node in nodes.names:
        rows = "\n".join(row["key"] for row in nodes.offline("table", "dump", node) if "key" in row)
        require('"{log-' not in rows and '"log:' not in rows, f"{node} has flushed the end of its log")
        require(any((nodes.root / node).glob("objects/*/*")), f"{node} has no object files")
        require(any((nodes.root / node).glob("tree-*/*.blobs")), f"{node} has no blob files")
        for name in redis_data.COLLECTIONS:
            for form in redis_data.SIZES:
                key = f'"{{table-{form}}}{name}"'
                require(key in rows, f"{key} is in no table of {node}")
                require((f"{key} generation" in rows) == (form == "rows"), f"{key} has the wrong form")


def make(programs: Path, root: Path, kind: str) -> None:
    shape = KINDS[kind]
    nodes = Nodes(programs, root, shape.nodes, shape.cores)
    if kind == "encrypted":
        nodes.pinionctl("key", "create", "keys")
    reads = (redis_data.read, gateway_data.read)
    answers: dict[str, Any] = {}
    with nodes:
        fill(nodes, kind)
        answers["reads"] = record(nodes, *reads)
        ranges = json.loads(nodes.online("range", "list", "--json"))
        answers["ranges"] = [{key: it[key] for key in ("group", "first_slot", "last_slot")} for it in ranges]
        marker = transactions.suspend_while_prepared(nodes, shape.is_committed)
    answers["prepared"] = transactions.evidence(nodes, marker, shape.is_committed)
    require(answers["prepared"], "the transaction went on before the kill: run the script again")
    check_placement(nodes)

    copy = nodes.copy()
    with copy:
        for before, after in zip(answers["reads"], record(copy, *reads), strict=True):
            require(before == after, f"the release changes an answer after the kill:\n{before}\n{after}")
        transactions.check_outcome(copy, shape.is_committed)
        answers["transaction"] = record(copy, read_transaction, transactions.write_after_upgrade)
        answers["writes"] = record(copy, redis_data.write_after_upgrade, gateway_data.write_after_upgrade)
        answers["reads_after_writes"] = record(copy, *reads, gateway_data.read_new_objects)
    (root / "answers.json").write_text(json.dumps(answers, separators=(",", ":")))


def pack(root: Path, archive: Path) -> None:
    # Log segments are mostly zeros. Holes keep the archive small and fast to unpack.
    # A long window stores the data that replicas and backups share only once.
    for path in root.glob("node-*/log-*/*"):
        if path.stat().st_size:
            subprocess.run(["fallocate", "--dig-holes", path], check=True)
    flags = [
        "--sparse",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "-I",
        "zstd -15 --long=26",
    ]
    subprocess.run(["tar", "-C", root, *flags, "-cf", archive, "."], check=True)
    print(f"{archive}: {archive.stat().st_size} bytes")


def main() -> None:
    if len(sys.argv) < 3 or not set(sys.argv[3:]) <= set(KINDS):
        sys.exit(f"usage: tools/compat/stores/make.py BIN_DIR COMMIT [{'|'.join(KINDS)}]...")
    programs, commit, *kinds = sys.argv[1:]
    for kind in kinds or KINDS:
        with tempfile.TemporaryDirectory(prefix="pinion-stores.") as scratch:
            root = Path(scratch) / kind
            root.mkdir()
            make(Path(programs).resolve(), root, kind)
            pack(root, OUTPUT / f"{commit}-{kind}.tar.zst")


if __name__ == "__main__":
    main()
