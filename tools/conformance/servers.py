"""Servers as the test suites need them: started on a free port, awaited, ended."""

import os
import pathlib
import random
import shutil
import signal
import socket
import subprocess
import sys
import time

ROOT = pathlib.Path(__file__).resolve().parent.parent.parent
# Seconds that a server may take to answer its first PING.
START_SECONDS_MAX = 60
# Bytes that data and libraries of a run may take.
SCRATCH_BYTES_MIN = 6 << 30
# Each port is tried once. Linux gives ports from 32768 up to outgoing connections, which keep a server from binding them.
_PORTS = iter(random.sample(range(10000, 20000), 10000))

# Whoever ends a run ends its servers too, and leaves no data behind.
signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))


def pinion_binary(given=None):
    """The server under test: the one given, or the newest that a build of this tree left."""
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
    built = [path for path in (target / "release/pinion", target / "debug/pinion") if path.exists()]
    binary = pathlib.Path(given) if given else max(built, key=lambda path: path.stat().st_mtime, default=None)
    if binary is None or not os.access(binary, os.X_OK):
        sys.exit(f"no server at {binary or target}: build it with cargo build --release, or name one with --server")
    return binary.resolve()


def scratch():
    """Where servers under test keep their data: in memory where there is room, because a suite looks at answers, not at disks."""
    memory = pathlib.Path("/dev/shm")
    if "TMPDIR" not in os.environ and memory.is_dir() and shutil.disk_usage(memory).free >= SCRATCH_BYTES_MIN:
        return memory
    return pathlib.Path(os.environ.get("TMPDIR", "/var/tmp"))


def free_port():
    """A port that nobody has at the moment; the bus of redis-server's cluster mode takes the one 10,000 above."""
    while True:
        port = next(_PORTS)
        if all(_is_free(candidate) for candidate in (port, port + 10000)):
            return port


def _is_free(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) != 0


def answers(port):
    """Whether a server answers PING on the port."""
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=5) as client:
            client.sendall(b"PING\r\n")
            return client.recv(64).startswith(b"+PONG")
    except OSError:
        return False


def ask(port, *words):
    """What the server answers to a command, when that is a status, a string or a list of strings."""
    parts = [word.encode() for word in words]
    with socket.create_connection(("127.0.0.1", port), timeout=20) as client, client.makefile("rb") as replies:
        client.sendall(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%s\r\n" % (len(part), part) for part in parts))

        def reply():
            kind, rest = (line := replies.readline())[:1], line[1:].strip()
            if kind == b"*":
                return [reply() for _ in range(int(rest))]
            return replies.read(int(rest) + 2)[:-2].decode() if kind == b"$" else rest.decode()

        return reply()


class Server:
    """A process that serves on `port`, with its data and log in `directory`; ended with the `with` block."""

    def __init__(self, command, directory):
        self.port = free_port()
        self.directory = pathlib.Path(directory)
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir(parents=True)
        self.log = self.directory / "server.log"
        self.command = [str(part) for part in command] + ["--port", str(self.port)]
        self.start()

    def start(self):
        """Starts the process and waits until it answers."""
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(self.command, cwd=self.directory, stdout=log, stderr=log)
        end = time.monotonic() + START_SECONDS_MAX
        while not answers(self.port):
            if self.process.poll() is not None or time.monotonic() > end:
                self.stop()
                sys.exit(f"{self.log.read_text(errors='replace')[-2000:]}\n{self.command[0]} does not start")
            time.sleep(0.05)

    def runs(self):
        """Whether the process is there and answers."""
        return self.process.poll() is None and answers(self.port)

    def settings(self):
        """What CONFIG GET shows."""
        shown = ask(self.port, "CONFIG", "GET", "*")
        return dict(zip(shown[::2], shown[1::2]))

    def restore(self, settings):
        """Undoes what a test has set and left."""
        for name, value in self.settings().items():
            if value != settings.get(name, value):
                ask(self.port, "CONFIG", "SET", name, settings[name])

    def stop(self):
        """Ends the process, by force when it does not listen."""
        if self.process.poll() is None:
            self.process.terminate()
            try:
                self.process.wait(20)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()


def pinion(binary, directory, *flags):
    """A fresh Pinion."""
    return Server([binary, "--data-dir", "data", "--memory", "1GiB", "--enable-debug-command", "yes", *flags], directory)


def oracle(directory, *flags):
    """A fresh redis-server without snapshots."""
    return Server(["redis-server", "--save", "", "--enable-debug-command", "yes", *flags], directory)


def oracle_cluster(directory):
    """The same as the only node of a cluster, with every slot."""
    server = oracle(directory, "--cluster-enabled", "yes", "--cluster-announce-ip", "127.0.0.1")
    client = ["redis-cli", "-p", str(server.port), "cluster"]
    subprocess.run([*client, "addslotsrange", "0", "16383"], check=True, stdout=subprocess.DEVNULL)
    while b"cluster_state:ok" not in subprocess.run([*client, "info"], check=True, capture_output=True).stdout:
        time.sleep(0.05)
    return server
