"""Checks with the release's pinionctl that a killed node holds each form where the key names say."""

import json
import re
from collections.abc import Iterator

from nodes import DISKS, Nodes
from redis_data import COLLECTIONS, SIZES

# The other keys that must be in tables, and whether they have element rows.
FORMS = {
    "{table-inline}string": False,
    "{table-inline}hll": False,
    "{table-rows}whole": False,
    "{table-rows}json": False,
    "{table-rows}integers-16": False,
    "{table-rows}integers-32": False,
    "{table-rows}integers-64": False,
    "{table-rows}string": True,
    "{table-rows}sparse": True,
    "{table-rows}hll": True,
    "{table-rows}fields": True,
    "{table-rows}stream": True,
    "{table-rows}bloom": True,
}
# The keys that must have the tail of a long member. The name of that row begins with the byte 3.
LONG = ("{table-rows}long-hash", "{table-rows}long-set-moved", "{table-rows}long-zset")
# The keys that only entries after the last flush write.
LOGGED = (
    *(f"{{log-{form}}}{name}" for form in SIZES for name in (*COLLECTIONS, "string", "json", "bloom")),
    *(f"{{log-rows}}{name}" for name in ("sparse", "long-hash", "long-set", "long-zset")),
    *(f"{{log-disputed}}{form}-large" for form in ("plain", "multi", "script")),
)


def table_faults(nodes: Nodes, node: str) -> Iterator[str]:
    rows = "\n".join(row["key"] for row in nodes.offline("table", "dump", node) if "key" in row)
    if '"{log-' in rows or '"log:' in rows:
        yield "the end of the log is flushed"
    collections = {f"{{table-{form}}}{name}": form == "rows" for form in SIZES for name in COLLECTIONS}
    for key, has_elements in (collections | FORMS).items():
        if f'"{key}"' not in rows:
            yield f"{key} is in no table"
        elif (f'"{key}" generation' in rows) != has_elements:
            yield f"{key} has the wrong form"
    for key in LONG:
        if not re.search(rf'"{re.escape(key)}" generation \d+ element "\\x03', rows):
            yield f"{key} has no long member"
    if '"once:' not in rows:
        yield "no table has a receipt"
    if len(nodes.names) > 1 and r'raw "\x00\x01\x00\x00' not in rows:
        yield "no table has a stored reply"


def log_faults(nodes: Nodes, node: str, kind: str) -> Iterator[str]:
    flushed = {tree["group"]: tree["index"] for tree in nodes.offline("table", "manifest", node)}
    commands = [
        command
        for entry in nodes.offline("log", "dump", "--values", node)
        if entry.get("batches") and entry["index"] > flushed.get(entry["group"], 0)
        for batch in entry["batches"]
        for command in batch["commands"]
    ]
    keys = {key.strip('"') for command in commands for key in command["keys"]}
    yield from (f"{key} is in no unflushed entry" for key in LOGGED if key not in keys)
    names = {command["command"] for command in commands}
    wanted = {"Prepare", "Stage", "Decide", "Commit", "Resolve"}
    wanted |= {"Spill"} if kind in ("single", "disks") else set()
    yield from (f"no unflushed entry has a {name}" for name in sorted(wanted - names))
    if "once:" not in json.dumps(commands):
        yield "no unflushed entry has a receipt"
    # Group 0 flushes each change of users at once.
    if len(nodes.names) > 1 and "user log" not in json.dumps(nodes.offline("log", "dump", "--group=0", node)):
        yield "no entry changes a shared user"


def faults(nodes: Nodes, node: str, kind: str) -> Iterator[str]:
    """Describes what the node lacks."""
    yield from table_faults(nodes, node)
    yield from log_faults(nodes, node, kind)
    files = [f"{node}/objects/*/*", f"{node}/tree-*/*.blobs"]
    if kind == "disks":
        files += [f"{disk}/*.table" for disk in DISKS["table-dirs"]]
        files += [f"{disk}/*.segment" for disk in DISKS["wal-dirs"]]
    yield from (f"no file matches {pattern}" for pattern in files if not any(nodes.root.glob(pattern)))
