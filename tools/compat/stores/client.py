"""A client for all five protocols that records each request with its reply.

tools/tests/it/compat/transcript.rs repeats the requests, and describes their format.
Strings stand for bytes, one for each character.
"""

import http.client
import json
import shlex
import socket
import subprocess
import time
from typing import Any

Step = dict[str, Any]

TARGETS = {"dynamodb": "DynamoDB_20120810", "sqs": "AmazonSQS"}
S3_HEADERS = ("etag", "content-type", "content-range", "x-amz-meta-", "x-amz-checksum-")


class ReplyError(Exception):
    """The server has answered with an error."""


def protobuf(fields: dict[int, int | str]) -> str:
    """Encodes a message, given its fields by number."""

    def varint(number: int) -> str:
        return chr(number) if number < 128 else chr(number & 127 | 128) + varint(number >> 7)

    return "".join(
        varint(tag << 3) + varint(value)
        if isinstance(value, int)
        else varint(tag << 3 | 2) + varint(len(value)) + value
        for tag, value in fields.items()
    )


class Client:
    """A client of one node."""

    def __init__(self, ports: dict[str, int]) -> None:
        self.ports = ports
        self.steps: list[Step] = []
        self.socket = socket.create_connection(("127.0.0.1", ports["redis"]), timeout=60)
        self.replies = self.socket.makefile("rb")

    def send(self, *commands: list[str]) -> None:
        text = "".join(
            f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
            for words in commands
        )
        self.socket.sendall(text.encode("latin-1"))

    def receive(self, may_fail: bool = False) -> Any:
        line = self.replies.readline().decode("latin-1")
        kind, rest = line[:1], line[1:-2]
        if kind == "+":
            return rest
        if kind == ":":
            return int(rest)
        if kind == "$":
            return None if rest == "-1" else self.replies.read(int(rest) + 2)[:-2].decode("latin-1")
        if kind == "*":
            return None if rest == "-1" else [self.receive(may_fail) for _ in range(int(rest))]
        if kind == "-" and may_fail:
            return None
        raise ReplyError(line)

    def pipeline(self, lines: str, may_fail: bool = False) -> None:
        """Runs one command a line, without recording. Few log syncs keep the archives small."""
        commands = [shlex.split(line) for line in lines.split("\n") if line.strip()]
        self.send(*commands)
        for command in commands:
            try:
                self.receive(may_fail)
            except ReplyError as error:
                raise ReplyError(f"{command[:8]!s:.300}: {error}") from None

    def record(self, step: Step, reply: Any) -> Any:
        self.steps.append(step | {"reply": reply})
        return reply

    def redis(self, *words: str, unordered: bool = False) -> Any:
        self.send(list(words))
        if unordered:
            return self.record({"kind": "redis-sorted", "command": words}, sorted(self.receive()))
        return self.record({"kind": "redis", "command": words}, self.receive())

    def http(self, gateway: str, method: str, path: str, headers: dict[str, str], body: str) -> Step:
        for _ in range(100):
            connection = http.client.HTTPConnection("127.0.0.1", self.ports[gateway], timeout=60)
            connection.request(method, path, body.encode("latin-1"), headers | {"authorization": "any"})
            response = connection.getresponse()
            text = response.read().decode("latin-1")
            connection.close()
            if response.status != 503:
                found = {name.lower(): value for name, value in response.getheaders()}
                return {"status": response.status, "headers": found, "body": text}
            time.sleep(0.2)
        raise ReplyError(f"{gateway} stays unavailable: {text}")

    def call_aws(self, gateway: str, action: str, body: dict[str, Any]) -> Any:
        target = f"{TARGETS[gateway]}.{action}"
        headers = {"x-amz-target": target, "content-type": "application/x-amz-json-1.0"}
        reply = self.http(gateway, "POST", "/", headers, json.dumps(body))
        if reply["status"] != 200:
            raise ReplyError(f"{action}: {reply}")
        return json.loads(reply["body"].encode("latin-1"))

    def dynamodb(self, action: str, **body: Any) -> Any:
        step = {"kind": "dynamodb", "action": action, "body": body}
        return self.record(step, self.call_aws("dynamodb", action, body))

    def sqs(self, action: str, **body: Any) -> Any:
        return self.record(
            {"kind": "sqs", "action": action, "body": body}, self.call_aws("sqs", action, body)
        )

    def drain(self, url: str) -> Any:
        """Receives and deletes all messages of a queue."""
        body = {
            "QueueUrl": url,
            "MaxNumberOfMessages": 10,
            "VisibilityTimeout": 600,
            "AttributeNames": ["All"],
            "MessageAttributeNames": ["All"],
        }
        messages = []
        while batch := self.call_aws("sqs", "ReceiveMessage", body).get("Messages"):
            for message in batch:
                handle = message.pop("ReceiptHandle")
                self.call_aws("sqs", "DeleteMessage", {"QueueUrl": url, "ReceiptHandle": handle})
                messages.append(message)
        messages.sort(key=lambda message: message["Attributes"].get("MessageGroupId", message["Body"]))
        return self.record({"kind": "sqs-drain", "body": body}, messages)

    def s3(self, method: str, path: str, body: str = "", status: int = 200, **named: str) -> Any:
        headers = {name.replace("_", "-"): value for name, value in named.items()}
        reply = self.http("s3", method, path, headers, body)
        if reply["status"] != status:
            raise ReplyError(f"{method} {path}: {reply}")
        reply["headers"] = {
            name: text for name, text in reply["headers"].items() if name.startswith(S3_HEADERS)
        }
        step = {"kind": "s3", "method": method, "path": path, "headers": headers, "body": body}
        return self.record(step, reply if status < 300 else {"status": status})

    def grpc(self, path: str, *messages: dict[int, int | str]) -> Any:
        encoded = [protobuf(message).encode("latin-1") for message in messages]
        body = b"".join(len(message).to_bytes(5, "big") + message for message in encoded)
        curl = ["curl", "-sS", "--noproxy", "*", "--http2-prior-knowledge", "--dump-header", "/dev/stderr"]
        curl += ["-H", "content-type: application/grpc", "--data-binary", "@-"]
        curl += [f"http://127.0.0.1:{self.ports['grpc']}{path}"]
        done = subprocess.run(curl, input=body, capture_output=True, check=False)
        if b"grpc-status: 0" not in done.stderr:
            raise ReplyError(f"{path}: {done.stderr.decode()}")
        step = {"kind": "grpc", "path": path, "body": body.decode("latin-1")}
        return self.record(step, {"status": 200, "body": done.stdout.decode("latin-1")})
