"""Uploads to and downloads from the S3 gateway in headless Chromium, from pages of other origins.

It needs chromium in PATH. The browser resolves only the names below `.test`, and maps them to loopback.
"""

import base64
import hashlib
import json
import os
import queue
import random
import re
import signal
import subprocess
import threading
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from deployment import Node, argument_parser, run, start_nodes, workspace
from objects_check import until

HTML = Path(__file__).with_name("browser_page.html").read_bytes()
PHOTO = random.Random(1).randbytes(1_000_000)
ETAG = f'"{hashlib.md5(PHOTO).hexdigest()}"'
PNG = {"Content-Type": "image/png"}
CHROMIUM_FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--enable-logging=stderr",
    *(["--no-sandbox"] if os.geteuid() == 0 else []),
]


@dataclass
class Response:
    status: int
    headers: dict[str, str]
    content: bytes

    def error(self) -> tuple[int, str]:
        return self.status, "".join(re.findall(r"<Code>(\w+)</Code>", self.content.decode(errors="replace")))


class Page:
    """A browser that shows browser_page.html from `host`, and the web server of that page."""

    def __init__(self, stack: ExitStack, host: str) -> None:
        requests: queue.Queue[dict[str, Any]] = queue.Queue()
        results: queue.Queue[dict[str, Any]] = queue.Queue()
        self.requests, self.results = requests, results

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.reply("text/html", HTML)

            def do_POST(self) -> None:
                request = None
                if self.path == "/result":
                    results.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                else:
                    with suppress(queue.Empty):
                        request = requests.get(timeout=5)
                self.reply("application/json", json.dumps(request).encode())

            def reply(self, content_type: str, body: bytes) -> None:
                with suppress(ConnectionError):
                    self.send_response(200)
                    self.send_header("Content-Type", content_type)
                    self.send_header("Content-Length", str(len(body)))
                    self.end_headers()
                    self.wfile.write(body)

            def log_message(self, *_: Any) -> None:
                pass

        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        self.origin, self.log = f"http://{host}:{server.server_port}", Path(f"{host}.log")
        with self.log.open("w") as log:
            command = ["chromium", *CHROMIUM_FLAGS, f"--user-data-dir=profile-{host}", self.origin]
            browser = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
        stack.callback(browser.wait)
        stack.callback(os.killpg, browser.pid, signal.SIGKILL)

    def send(
        self, method: str, url: str, content: bytes | None, headers: dict[str, str], fields: dict[str, str] | None
    ) -> dict[str, Any]:
        encoded = None if content is None else base64.b64encode(content).decode()
        self.requests.put({"method": method, "url": url, "content": encoded, "headers": headers, "fields": fields})
        return self.results.get(timeout=300)

    def fetch(
        self,
        method: str,
        url: str,
        content: bytes | None = None,
        headers: dict[str, str] | None = None,
        fields: dict[str, str] | None = None,
    ) -> Response:
        result = self.send(method, url, content, headers or {}, fields)
        assert "error" not in result, f"{method} {url} from {self.origin}: {result}"
        return Response(result["status"], result["headers"], base64.b64decode(result["content"]))

    def post(self, form: dict[str, Any], content: bytes) -> Response:
        return self.fetch("POST", form["url"], content, fields=form["fields"])

    def check_blocked(
        self,
        method: str,
        url: str,
        content: bytes | None = None,
        headers: dict[str, str] | None = None,
        fields: dict[str, str] | None = None,
    ) -> None:
        """A page cannot tell CORS from a network failure, but the console of the browser can."""

        def count_blocked() -> int:
            return self.log.read_text(errors="replace").count("has been blocked by CORS policy")

        before = count_blocked()
        result = self.send(method, url, content, headers or {}, fields)
        assert "error" in result, f"{method} {url} from {self.origin} was not blocked: status {result['status']}"
        until(f"the browser blames CORS for {method} {url}", lambda: count_blocked() > before)


class Bucket:
    """Signs requests for a page, as the server of an application does."""

    def __init__(self, node: Node, name: str, signature: str = "s3v4") -> None:
        self.name, self.s3, self.signer = name, node.client("s3"), node.client("s3", signature)

    def url(self, operation: str, key: str, **parameters: str) -> str:
        url: str = self.signer.generate_presigned_url(operation, {"Bucket": self.name, "Key": key, **parameters})
        return url

    def upload_url(self, key: str) -> str:
        return self.url("put_object", key, ContentType="image/png")

    def form(self, prefix: str) -> dict[str, Any]:
        conditions = [["content-length-range", 1, len(PHOTO)]]
        return dict(self.signer.generate_presigned_post(self.name, prefix + "${filename}", Conditions=conditions))

    def allow(self, origin: str) -> None:
        rule = {
            "AllowedOrigins": [origin],
            "AllowedMethods": ["GET", "PUT", "POST"],
            "AllowedHeaders": ["content-type", "range"],
            "ExposeHeaders": ["ETag"],
        }
        self.s3.put_bucket_cors(Bucket=self.name, CORSConfiguration={"CORSRules": [rule]})

    def keys(self) -> set[str]:
        return {entry["Key"] for entry in self.s3.list_objects_v2(Bucket=self.name).get("Contents", [])}


def new_bucket(node: Node, name: str) -> Bucket:
    node.client("s3").create_bucket(Bucket=name)
    return Bucket(node, name)


def check_transfers(page: Page, bucket: Bucket, prefix: str) -> None:
    assert page.fetch("PUT", bucket.upload_url(f"{prefix}put"), PHOTO, PNG).status == 200
    assert page.post(bucket.form(prefix), PHOTO).status == 204
    for key in [f"{prefix}put", f"{prefix}a b.png"]:
        assert bucket.s3.get_object(Bucket=bucket.name, Key=key)["Body"].read() == PHOTO, key
        response = page.fetch("GET", bucket.url("get_object", key))
        assert response.status == 200 and response.content == PHOTO, key
    response = page.fetch("GET", bucket.url("get_object", f"{prefix}put"), headers={"Range": "bytes=70000-70099"})
    assert (response.status, response.content) == (206, PHOTO[70000:70100])
    assert response.headers["content-type"] == "image/png"


def check_readable_errors(page: Page, bucket: Bucket) -> None:
    """The page must get the status and the code of a refusal, not a network error."""
    before = bucket.keys()
    assert page.fetch("GET", bucket.url("get_object", "missing")).error() == (404, "NoSuchKey")
    wrong_type = {"Content-Type": "text/html"}
    assert page.fetch("PUT", bucket.upload_url("refused"), PHOTO, wrong_type).error() == (403, "SignatureDoesNotMatch")
    assert page.post(bucket.form("refused/"), PHOTO * 2).error() == (400, "EntityTooLarge")
    assert bucket.keys() == before


def check_shut_out(page: Page, bucket: Bucket) -> None:
    """The browser sends the GET and the form without a preflight."""
    bucket.s3.put_object(Bucket=bucket.name, Key="kept", Body=PHOTO)
    before, form = bucket.keys(), bucket.form("refused/")
    page.check_blocked("GET", bucket.url("get_object", "kept"))
    page.check_blocked("DELETE", bucket.url("delete_object", "kept"))
    page.check_blocked("PUT", bucket.upload_url("refused"), b"photo", PNG)
    page.check_blocked("POST", form["url"], b"photo", fields=form["fields"])
    assert bucket.keys() == before


def check_without_rules(app: Page, node: Node) -> None:
    bucket = new_bucket(node, "no-rules")
    check_shut_out(app, bucket)

    bucket.s3.put_bucket_acl(Bucket=bucket.name, ACL="public-read")
    unsigned = f"{node.endpoints['s3']}/{bucket.name}/kept"
    app.check_blocked("GET", unsigned)
    bucket.allow(app.origin)
    assert app.fetch("GET", unsigned).content == PHOTO


def check_with_rules(app: Page, other: Page, nodes: list[Node]) -> None:
    """One node gets the rules, and another one the requests of the pages."""
    new_bucket(nodes[0], "rules").allow(app.origin)
    bucket = Bucket(nodes[1], "rules")
    check_transfers(app, bucket, "v4/")
    check_transfers(app, Bucket(nodes[1], bucket.name, signature="s3"), "v2/")
    check_readable_errors(app, bucket)
    response = app.fetch("PUT", bucket.upload_url("exposed"), PHOTO, PNG)
    assert response.headers["etag"] == ETAG and "x-amz-request-id" not in response.headers, response

    check_shut_out(other, bucket)
    before = bucket.keys()
    app.check_blocked("DELETE", bucket.url("delete_object", "exposed"))
    app.check_blocked("PUT", bucket.upload_url("wrong-header"), PHOTO, PNG | {"X-Trace": "1"})
    assert bucket.keys() == before

    nodes[2].client("s3").delete_bucket_cors(Bucket=bucket.name)
    check_shut_out(app, bucket)
    bucket.allow("*")
    check_transfers(other, bucket, "other/")


def check_without_access_keys(app: Page, local: Page, node: Node) -> None:
    """Such a server cannot verify signatures, so a rule must name a remote origin in full."""
    bucket = new_bucket(node, "no-keys")
    check_shut_out(local, bucket)
    bucket.allow("*")
    assert app.post(bucket.form("refused/"), b"photo").status == 403
    assert bucket.keys() == {"kept"}
    check_transfers(local, bucket, "local/")
    bucket.allow(app.origin)
    check_transfers(app, bucket, "app/")


def main() -> None:
    with workspace(argument_parser(__doc__).parse_args().bin), ExitStack() as stack:
        app, other = Page(stack, "app.test"), Page(stack, "other.test")
        with start_nodes("node", 3) as nodes:
            check_without_rules(app, nodes[0])
            check_with_rules(app, other, nodes)
        with start_nodes("open", 1, has_access_keys=False) as (node,):
            check_without_access_keys(app, Page(stack, "127.0.0.1"), node)
        version = re.findall(r"Chromium \S+", run("chromium", "--version"))[0]
    print(f"{version}: presigned URLs and forms work across origins only with CORS rules")


if __name__ == "__main__":
    main()
