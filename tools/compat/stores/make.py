#!/usr/bin/env -S python3 -B
"""Writes test stores with release 0.3 or later, kills it with SIGKILL, and archives them.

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

import contents
import gateway_data
import redis_data
import transactions
from client import Client, Step
from nodes import DISKS, Nodes, relocate

OUTPUT = Path(__file__).resolve().parents[2] / "testdata/compat/stores"
# The directory in which an archive with several disks claims to be.
ARCHIVED_ROOT = Path("/store")


@dataclass
class Shape:
    nodes: int
    cores: int
    # What the kill interrupts: a "staged" or an "undecided" transaction, or a "copy" in steps.
    interrupted: str
    has_backups: bool = False
    # Encrypted data does not compress, so such a store has no large list.
    is_encrypted: bool = False
    has_disks: bool = False


# One core logs a whole transaction at once, so a single node needs two.
KINDS = {
    "single": Shape(nodes=1, cores=2, interrupted="staged", has_backups=True),
    "encrypted": Shape(nodes=1, cores=2, interrupted="undecided", has_backups=True, is_encrypted=True),
    "cluster": Shape(nodes=3, cores=1, interrupted="staged"),
    "disks": Shape(nodes=1, cores=2, interrupted="copy", has_disks=True),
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
    shape = KINDS[kind]
    is_cluster = shape.nodes > 1

    def back_up() -> None:
        if shape.has_backups:
            print(nodes.online("backup", "create", "--to", "backup", *nodes.key_flags()), end="")

    def split(slot: int) -> None:
        if is_cluster or shape.has_disks:
            nodes.online("range", "split", str(slot))

    # The scheduler would merge the small ranges again.
    nodes.online("cluster", "settings", "scheduler", "no")
    client = nodes.client()
    redis_data.write_flushed_away(client)
    nodes.flush()
    redis_data.write_tables(client)
    gateway_data.write_tables(client)
    if not shape.is_encrypted:
        redis_data.write_large_list(client)
    if is_cluster:
        redis_data.write_users(client, "table")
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
    if kind == "single":
        redis_data.copy_large_list(client)
    if is_cluster:
        redis_data.write_users(client, "log")
    back_up()


def make(programs: Path, root: Path, kind: str) -> None:
    shape = KINDS[kind]
    is_committed = shape.interrupted == "staged"
    nodes = Nodes(programs, root, shape.nodes, shape.cores)
    if shape.is_encrypted:
        nodes.pinionctl("key", "create", "keys")
    if shape.has_disks:
        for disk in (disk for disks in DISKS.values() for disk in disks):
            (root / disk).mkdir()
    reads = (redis_data.read, gateway_data.read)
    answers: dict[str, Any] = {}
    marker = None
    with nodes:
        fill(nodes, kind)
        answers["reads"] = record(nodes, *reads)
        ranges = json.loads(nodes.online("range", "list", "--json"))
        answers["ranges"] = [{key: it[key] for key in ("group", "first_slot", "last_slot")} for it in ranges]
        if shape.interrupted == "copy":
            transactions.suspend_while_copying(nodes)
        else:
            marker = transactions.suspend_while_prepared(nodes, is_committed)
    if marker:
        answers["prepared"] = transactions.evidence(nodes, marker, is_committed)
    is_interrupted = answers["prepared"] if marker else transactions.has_unfinished_copy(nodes)
    require(is_interrupted, "the transaction went on before the kill: run the script again")
    require(transactions.is_prepared_in_tables(nodes), "no transaction is prepared in the tables")
    faults = [f"{node}: {fault}" for node in nodes.names for fault in contents.faults(nodes, node, kind)]
    require(not faults, "\n".join(faults))

    copy = nodes.copy()
    with copy:
        for before, after in zip(answers["reads"], record(copy, *reads), strict=True):
            require(before == after, f"the release changes an answer after the kill:\n{before}\n{after}")
        if marker:
            transactions.check_outcome(copy, is_committed)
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
    relocate(root, root, ARCHIVED_ROOT)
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
            root = Path(scratch).resolve() / kind
            root.mkdir()
            make(Path(programs).resolve(), root, kind)
            pack(root, OUTPUT / f"{commit}-{kind}.tar.zst")


if __name__ == "__main__":
    main()
