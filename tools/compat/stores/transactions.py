"""Catches transactions across groups between their phases.

A released server has no failure points. So each attempt suspends the nodes at a random moment, and
reads a copy of their logs to learn how far the transaction has come.
"""

import random
import re
import signal
import time
from dataclasses import dataclass
from typing import Any

from client import Client, ReplyError
from nodes import Nodes, wait_for
from redis_data import COPY_DATABASE, TRANSACTION_DATABASE

# Their slots are 3300 and 15495, which belong to the first and the last range.
KEYS = ("{b}transaction", "{a}transaction")
ATTEMPTS = 100
MESSAGES = ("Prepare", "Stage", "Commit", "Decide", "Resolve", "Spill")


@dataclass
class Message:
    """A message of a transaction in the log of a node."""

    name: str
    transaction: str
    group: int
    index: int
    arguments: str


def messages(nodes: Nodes, node: str) -> list[Message]:
    found = []
    for entry in nodes.offline("log", "dump", "--values", node):
        for command in (command for batch in entry.get("batches") or [] for command in batch["commands"]):
            if command["command"] in MESSAGES:
                transaction = " ".join(command["rest"].split()[:3])
                found.append(
                    Message(command["command"], transaction, entry["group"], entry["index"], command["rest"])
                )
    return found


def is_prepared_in_tables(nodes: Nodes) -> bool:
    flushed = {tree["group"]: tree["index"] for tree in nodes.offline("table", "manifest", "node-1")}
    names = {
        (it.group, it.transaction): it.name
        for it in messages(nodes, "node-1")
        if it.index <= flushed[it.group]
    }
    return "Prepare" in names.values()


def flush_while_prepared(nodes: Nodes) -> None:
    """Leaves a transaction prepared in the tables of the first node, and resolved only in its log."""
    for _ in range(ATTEMPTS):
        client, flusher = nodes.client(), nodes.client()
        block = [["MULTI"], *(["INCR", key] for key in KEYS), ["EXEC"], ["GET", KEYS[0]]]
        client.send(*block * 10)
        time.sleep(random.uniform(0, 0.01))
        flusher.redis("PINION", "FLUSH")
        for _ in block * 10:
            client.receive()
        time.sleep(1)
        nodes.signal(signal.SIGSTOP)
        copy = nodes.copy()
        nodes.signal(signal.SIGCONT)
        nodes.wait_until_serving()
        if is_prepared_in_tables(copy):
            return
    raise TimeoutError("no flush met a prepared transaction")


def progress(nodes: Nodes, marker: str) -> dict[str, dict[str, Message]]:
    """The messages of the transaction that writes the key `marker`, by name and node."""
    logs = {node: messages(nodes, node) for node in nodes.names}
    ids = {it.transaction for log in logs.values() for it in log if f'{marker}"' in it.arguments}
    return {
        name: {
            node: it for node, log in logs.items() for it in log if it.name == name and it.transaction in ids
        }
        for name in MESSAGES
    }


def evidence(nodes: Nodes, marker: str, is_committed: bool) -> dict[str, Any] | None:
    """Where the transaction is prepared, if no log decides it and its outcome is certain."""
    found = progress(nodes, marker)
    print(f"  {marker}:", ", ".join(f"{len(logs)} {name}" for name, logs in found.items()))
    needed = ("Prepare", "Stage") if is_committed else ("Prepare",)
    majority = len(nodes.names) // 2 + 1
    if not all(len(logs) >= majority if name in needed else not logs for name, logs in found.items()):
        return None
    node, prepare = next(iter(found["Prepare"].items()))
    return {"node": node, "group": prepare.group, "index": prepare.index, "is_committed": is_committed}


def connect(nodes: Nodes) -> Client:
    client = nodes.client()
    client.redis("SELECT", str(TRANSACTION_DATABASE))
    return client


def reset(client: Client) -> float:
    """Resets the keys, and returns the seconds that this transaction took."""
    time.sleep(0.1)
    begun = time.monotonic()
    client.redis("MSET", KEYS[0], "before", KEYS[1], "before")
    return time.monotonic() - begun


def suspend_while_prepared(nodes: Nodes, is_committed: bool) -> str:
    """Returns with all nodes suspended. The result is the marker of the transaction.

    A transaction that `is_committed` is staged: all its records of a parallel commit are logged.
    The other one swaps two empty databases. It therefore takes two rounds, and lacks its Commit.
    """
    for attempt in range(ATTEMPTS):
        client, marker = connect(nodes), f"attempt-{attempt}"
        latency = min(reset(client) for _ in range(3))
        time.sleep(0.1)
        writes = [
            words for key in KEYS for words in (["APPEND", key, "+after"], ["SADD", f"{key}:{marker}", "m"])
        ]
        writes += [] if is_committed else [["SWAPDB", "11", "12"]]
        client.send(["MULTI"], *writes, ["EXEC"])
        time.sleep(random.uniform(0, latency))
        nodes.signal(signal.SIGSTOP)
        # The kernel completes the disk writes that were submitted.
        time.sleep(0.2)
        if evidence(nodes.copy(), marker, is_committed):
            return marker
        nodes.signal(signal.SIGCONT)
        try:
            for _ in range(len(writes) + 2):
                client.receive()
        except ReplyError as error:
            print(f"  {marker}: {error}")
        wait_for("the locks", lambda: connect(nodes).redis("MGET", *KEYS))
    raise TimeoutError("no attempt met a prepared transaction")


def suspend_while_copying(nodes: Nodes) -> None:
    """Returns with all nodes suspended, after the first steps of a large copy."""
    client, observer = nodes.client(), nodes.client()

    def memtable_bytes() -> int:
        return int(re.findall("\nmemtable_bytes:([0-9]+)", observer.redis("INFO"))[0])

    goal = memtable_bytes() + (1 << 20)
    client.redis("SELECT", str(COPY_DATABASE))
    client.send(["COPY", "{large}list", "{large}copy"])
    deadline = time.monotonic() + 60
    while memtable_bytes() < goal and time.monotonic() < deadline:
        pass
    nodes.signal(signal.SIGSTOP)


def has_unfinished_copy(nodes: Nodes) -> bool:
    return "Spill" in {it.transaction: it.name for it in messages(nodes, "node-1")}.values()


def check_outcome(nodes: Nodes, is_committed: bool) -> None:
    values = connect(nodes).redis("MGET", *KEYS)
    if values != ["before+after" if is_committed else "before"] * len(KEYS):
        raise ValueError(f"the release recovers the transaction as {values}")


def write_after_upgrade(client: Client) -> None:
    """These writes time out if the keys have stayed locked."""
    client.redis("SELECT", str(TRANSACTION_DATABASE))
    for key in KEYS:
        client.redis("APPEND", key, "+new")
    client.redis("SELECT", "0")
