"""Runs the programs of a release on loopback."""

import itertools
import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from client import Client, ReplyError

GATEWAYS = ("dynamodb", "grpc", "s3", "sqs")
# The further disks of a node, by setting. Each is a directory beside the data directory.
DISKS = {"table-dirs": ("disk-1", "disk-2"), "wal-dirs": ("disk-3",)}
# These are below the ephemeral ports, so no outgoing connection takes one before its node starts.
PORTS = itertools.cycle(range(21_000, 22_000))


def free_port() -> int:
    for port in itertools.islice(PORTS, 1000):
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise OSError("no port from 21000 to 21999 is free")


def relocate(root: Path, old: Path, new: Path) -> None:
    """Rewrites the absolute paths with which the data directory and the disks in `root` name each other."""
    for path in [*root.glob("node-*/VOLUMES"), *root.glob("disk-*/VOLUME")]:
        path.write_text(path.read_text().replace(str(old), str(new)))
    for link in [path for path in root.rglob("*") if path.is_symlink()]:
        target = new / link.readlink().relative_to(old)
        link.unlink()
        link.symlink_to(target)


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline, cause = time.monotonic() + 120, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except (OSError, ReplyError) as error:
            cause = error
        time.sleep(0.2)
    raise TimeoutError(f"timed out waiting for {what}") from cause


def earlier_clock() -> dict[str, str]:
    """An environment in which the wall clock of the gateways is 2 years behind.

    SQS messages are then old from the start, so the tests fail at once if they expire by the date.
    The cores read their clock without libc, and are not affected.
    """
    library = subprocess.check_output(["faketime", "-m", "now", "printenv", "LD_PRELOAD"], text=True)
    return {"LD_PRELOAD": library.strip(), "FAKETIME": "-2y", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


class Nodes:
    """The nodes with data in `root/node-N`. They encrypt it if `root/keys` exists, and use the `DISKS` that exist.

    They run inside a `with` block, and get SIGKILL at its end.
    """

    def __init__(self, programs: Path, root: Path, count: int, cores: int) -> None:
        self.programs, self.root, self.cores = programs, root, cores
        self.names = [f"node-{number + 1}" for number in range(count)]
        self.processes: list[subprocess.Popen[bytes]] = []
        self.ports = [{use: free_port() for use in ("redis", "peer", *GATEWAYS)} for _ in self.names]

    def key_flags(self) -> list[str]:
        return ["--encryption-key-file", "keys"] if (self.root / "keys").exists() else []

    def __enter__(self) -> None:
        peers = [f"127.0.0.1:{ports['peer']}" for ports in self.ports]
        cpus = ",".join(map(str, sorted(os.sched_getaffinity(0))[: self.cores]))
        try:
            for name, ports, peer in zip(self.names, self.ports, peers, strict=True):
                flags = ["--data-dir", name, "--port", str(ports["redis"]), "--cores", cpus]
                flags += ["--groups", "4", "--memory", "1GiB", "--log-level", "error", *self.key_flags()]
                flags += [f"--{gateway}-port={ports[gateway]}" for gateway in GATEWAYS]
                for setting, names in DISKS.items():
                    if disks := [str(self.root / it) for it in names if (self.root / it).exists()]:
                        flags += [f"--{setting}", ",".join(disks)]
                if len(peers) > 1:
                    flags += ["--nodes", " ".join(peers), "--node", peer]
                self.processes.append(
                    subprocess.Popen([self.programs / "pinion", *flags], cwd=self.root, env=earlier_clock())
                )
            self.wait_until_serving()
        except BaseException:
            self.__exit__()
            raise

    def __exit__(self, *_: object) -> None:
        self.signal(signal.SIGKILL)
        while self.processes:
            self.processes.pop().wait()

    def wait_until_serving(self) -> None:
        probe = ("EVAL_RO", "return {redis.call('DBSIZE')}", "0")
        wait_for("all groups", lambda: all(Client(ports).redis(*probe) for ports in self.ports))

    def signal(self, number: signal.Signals) -> None:
        for process in self.processes:
            process.send_signal(number)

    def client(self) -> Client:
        return Client(self.ports[0])

    def pinionctl(self, *words: str) -> str:
        return subprocess.check_output([self.programs / "pinionctl", *words], cwd=self.root, text=True)

    def online(self, *words: str) -> str:
        return self.pinionctl(*words, "--address", f"127.0.0.1:{self.ports[0]['redis']}")

    def offline(self, *words: str) -> list[Any]:
        return [json.loads(line) for line in self.pinionctl(*words, "--json", *self.key_flags()).splitlines()]

    def flush(self) -> None:
        """Empties the memtables of all nodes."""
        clients = [Client(ports) for ports in self.ports]

        def is_flushed(client: Client) -> bool:
            client.redis("PINION", "FLUSH")
            time.sleep(0.3)
            return "\nmemtable_bytes:0\r" in client.redis("INFO")

        wait_for("a flush", lambda: all(map(is_flushed, clients)))

    def copy(self) -> Nodes:
        """Copies the files of killed or suspended nodes, in place of the previous copy."""
        target = self.root.with_name("copy")
        subprocess.run(["rm", "-rf", target], check=True)
        subprocess.run(["cp", "-a", "--sparse=always", self.root, target], check=True)
        relocate(target, self.root, target)
        return Nodes(self.programs, target, len(self.names), self.cores)
