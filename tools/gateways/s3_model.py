"""Sends the same random requests to Pinion and to MinIO, and compares the responses."""

import random
from collections import Counter
from collections.abc import Iterator
from typing import Any
from urllib.parse import unquote_plus

from botocore.exceptions import ClientError

Call = tuple[str, dict[str, Any]]

BUCKET = "compared"
# MinIO keeps objects in directories, so no key here is the directory of another.
KEYS = ["a", "a b", "a+b", "d/1", "d/2", "d/e/3", "d/e/%41", "f/é日本", "f/<&>'\"", "g-1", "g-2", "q?=#"]
SIZES = [0, 1, 100, 8192, 8193, 70_000, 1_100_000]
ALGORITHMS = ["CRC32", "SHA1", "SHA256"]
FIELDS = {
    *("Body", "ETag", "ContentLength", "ContentRange", "ContentType", "CacheControl", "Metadata", "Key"),
    *("Contents", "CommonPrefixes", "Prefix", "Size", "KeyCount", "Deleted", "Errors", "Parts", "PartNumber"),
    *("CopyObjectResult", "CopyPartResult", "PartsCount"),
}
CHECKSUMS = {f"Checksum{name}" for name in ALGORITHMS}


class Mismatch(Exception):
    """A response is not the expected one."""


def expect(what: object, found: object, expected: object) -> None:
    if found != expected:
        raise Mismatch(f"{what!s:.800}\n  found    {found!r:.1500}\n  expected {expected!r:.1500}")


def essence(value: Any, fields: set[str]) -> Any:
    if isinstance(value, list):
        return [essence(item, fields) for item in value]
    if isinstance(value, dict):
        names = sorted(fields & value.keys(), reverse=True)
        return {name: value[name] if name == "Metadata" else essence(value[name], fields) for name in names}
    if isinstance(value, str):
        return value.strip('"')
    return value.read() if hasattr(value, "read") else value


def outcome(client: Any, operation: str, arguments: dict[str, Any]) -> tuple[int, Any]:
    """Returns the status, and the compared fields or the error code. A list is followed to its end."""
    has_checksum = operation in ("put_object", "upload_part", "complete_multipart_upload")
    fields = FIELDS | CHECKSUMS if has_checksum else FIELDS
    try:
        if operation.startswith("list_"):
            pages = list(client.get_paginator(operation).paginate(**arguments))
            # MinIO can end a list with an empty page.
            pages[1:] = [page for page in pages[1:] if page.keys() & {"Contents", "CommonPrefixes", "Parts"}]
            if operation == "list_objects":
                # botocore leaves this field encoded, and a space has two encodings.
                pages = [page | {"Prefix": unquote_plus(page["Prefix"])} for page in pages]
            return 200, essence(pages, fields)
        response = getattr(client, operation)(**arguments)
        return response["ResponseMetadata"]["HTTPStatusCode"], essence(response, fields)
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"]["Code"]


class Comparison:
    def __init__(self, nodes: list[Any], reference: Any, seed: int) -> None:
        self.nodes, self.reference, self.rng = nodes, reference, random.Random(seed)
        self.statuses: Counter[int] = Counter()

    def both(self, operation: str, ids: tuple[str, ...] = (), **arguments: Any) -> Any:
        """`ids` has the id of an upload on each side."""
        clients = self.rng.choice(self.nodes), self.reference
        found, expected = (
            outcome(
                client, operation, {"Bucket": BUCKET} | arguments | ({"UploadId": ids[side]} if ids else {})
            )
            for side, client in enumerate(clients)
        )
        expect((operation, arguments | {"Body": len(arguments.get("Body", ""))}), found, expected)
        self.statuses[found[0]] += 1
        return found[1]

    def some(self, **options: Any) -> dict[str, Any]:
        return {name: value for name, value in options.items() if self.rng.random() < 0.35}

    def candidates(self) -> Iterator[Call]:
        rng, some = self.rng, self.some
        key, other = rng.sample(KEYS, 2)
        status, head = outcome(self.reference, "head_object", {"Bucket": BUCKET, "Key": key})
        etag = f'"{head["ETag"]}"' if status == 200 and rng.random() < 0.7 else '"0123"'
        headers = some(
            ContentType="text/x; a=b", CacheControl="no-cache", Metadata={"n": f"<{rng.random()}>"}
        )
        put = {
            "Key": key,
            "Body": rng.randbytes(rng.choice(SIZES)),
            "ChecksumAlgorithm": rng.choice(ALGORITHMS),
        }
        yield "put_object", put | headers
        yield "put_object", put | some(IfNoneMatch="*")
        if status == 200:
            yield "put_object", put | {"IfMatch": etag}
        yield "put_object", put | {"ContentMD5": "A" * 22 + "==", "Body": put["Body"] + b"."}
        first, last = sorted(rng.choices(SIZES, k=2))
        if status != 200 or head["ContentLength"]:
            span = rng.choice([f"{first}-{last}", f"{first}-", f"-{last + 1}"])
            yield "get_object", {"Key": key, "Range": f"bytes={span}"}
        dates = [
            {name: f"{year}-01-01"}
            for name in ("IfModifiedSince", "IfUnmodifiedSince")
            for year in (2001, 2201)
        ]
        condition = rng.choice([{"IfMatch": etag}, {"IfNoneMatch": etag}, rng.choice(dates)])
        yield rng.choice(["get_object", "head_object"]), {"Key": key} | condition
        yield "get_object", {"Key": key} | some(ResponseContentType="a/b")
        copy = {"Key": other, "CopySource": {"Bucket": BUCKET, "Key": key}} | some(CopySourceIfMatch=etag)
        yield "copy_object", copy | rng.choice([{}, headers | {"MetadataDirective": "REPLACE"}])
        several = {"Objects": [{"Key": key}, {"Key": other}]} | some(Quiet=True)
        yield rng.choice([("delete_object", {"Key": key}), ("delete_objects", {"Delete": several})])
        listing = some(Prefix=key[: rng.randrange(4)], Delimiter="/", MaxKeys=rng.randrange(1, 6))
        if listing.get("Prefix") in KEYS and listing.get("MaxKeys") == 1:
            # MinIO would return only the object of that name, and no further page.
            listing["MaxKeys"] = 2
        yield rng.choice(["list_objects", "list_objects_v2"]), listing
        yield "list_objects_v2", rng.choice([{"StartAfter": key}, {"Delimiter": "-"}, {"Bucket": "missing"}])

    def multipart(self) -> None:
        rng, both, algorithm = self.rng, self.both, self.rng.choice(ALGORITHMS)
        named = {"Key": "multi part", "ChecksumAlgorithm": algorithm}
        key, parts = named["Key"], []
        ids = tuple(
            client.create_multipart_upload(Bucket=BUCKET, Metadata={"a": "b"}, **named)["UploadId"]
            for client in (self.nodes[0], self.reference)
        )
        for number, size in enumerate([5 << 20, rng.choice(SIZES[1:]), 10], 1):
            part = both("upload_part", ids, PartNumber=number, Body=rng.randbytes(size), **named)
            parts.append(part | {"PartNumber": number})
        both("list_parts", ids, Key=key, MaxParts=2)
        for chosen in (parts, parts[::-1], [parts[0] | {"ETag": "0" * 32}], parts[:2]):
            both("complete_multipart_upload", ids, Key=key, MultipartUpload={"Parts": chosen})
        both("list_parts", ids, Key=key)
        for options in ({}, {"PartNumber": 2}, {"Range": "bytes=5242000-5243000"}):
            both("get_object", Key=key, **options)
        both("delete_bucket")
        both("delete_object", Key=key)

    def run(self, requests: int) -> str:
        for operation in ("head_bucket", "create_bucket", "create_bucket", "head_bucket"):
            self.both(operation)
        for _ in range(requests):
            operation, arguments = self.rng.choice(list(self.candidates()))
            self.both(operation, **arguments)
        self.multipart()
        self.both("delete_objects", Delete={"Objects": [{"Key": key} for key in KEYS]})
        self.both("delete_bucket")
        self.both("delete_bucket")
        return f"{self.statuses.total()} responses agree, by status {dict(sorted(self.statuses.items()))}"
