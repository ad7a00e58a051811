"""The DynamoDB tables, gRPC keys, S3 buckets and SQS queues of a test store.

Nothing here changes with the date. SQS retention counts only the time for which a cluster runs.
Delays, long visibility timeouts and incomplete uploads end by the wall clock, so there are none.
The routes of gRPC merge after a while, so they are not compared.
"""

import base64
import re
import time
import zlib
from typing import Any

from client import Client, protobuf
from redis_data import FAR, PLACES

QUEUES = ("", ".fifo", "-dead")
# Objects above 8 KiB are files. A file has frames of 64 KiB.
OBJECT_BYTES = {"table": 66_000, "mixed": 8_200, "log": 8_200}
TAGS = "<Tagging><TagSet><Tag><Key>key</Key><Value>value</Value></Tag></TagSet></Tagging>"
BUCKET_SETTINGS = {
    "tagging": TAGS,
    "cors": "<CORSConfiguration><CORSRule><AllowedOrigin>https://example.com</AllowedOrigin>"
    "<AllowedMethod>GET</AllowedMethod></CORSRule></CORSConfiguration>",
    "lifecycle": "<LifecycleConfiguration><Rule><ID>rule</ID><Filter><Prefix>absent/</Prefix></Filter>"
    "<Status>Enabled</Status><Expiration><Days>30</Days></Expiration></Rule></LifecycleConfiguration>",
}


def text(name: str, size: int) -> str:
    return "".join(f"{name} {n} ".ljust(500, ".") for n in range(size // 500 + 1))[:size]


def queue_url(name: str) -> str:
    return f"http://127.0.0.1/000000000000/{name}"


def table_arn(name: str) -> str:
    return f"arn:aws:dynamodb:local:000000000000:table/{name}"


def item_key(number: int) -> dict[str, Any]:
    return {"id": {"S": f"user-{number % 4}"}, "number": {"N": str(number)}}


def item(number: int) -> dict[str, Any]:
    return item_key(number) | {
        "colour": {"S": ("red", "green")[number % 2]},
        "score": {"N": f"{number - 5}.25"},
        "expires": {"N": str(FAR)},
        "nested": {"M": {"list": {"L": [{"BOOL": True}, {"NULL": True}, {"B": "AP8="}]}}},
        "sets": {"L": [{"SS": ["a", "b"]}, {"NS": ["-1", "1E+30"]}, {"BS": ["AA==", "/w=="]}]},
    }


def update(table: str, number: int) -> dict[str, Any]:
    return {
        "TableName": table,
        "Key": item_key(number),
        "UpdateExpression": "SET colour = :colour ADD score :more",
        "ExpressionAttributeValues": {":colour": {"S": "red"}, ":more": {"N": "100"}},
    }


def create_table(client: Client, name: str) -> None:
    def schema(partition: str, sort: str) -> list[dict[str, str]]:
        return [{"AttributeName": partition, "KeyType": "HASH"}, {"AttributeName": sort, "KeyType": "RANGE"}]

    def index(name: str, partition: str, projection: str) -> dict[str, Any]:
        keys = schema(partition, "score")
        return {"IndexName": name, "KeySchema": keys, "Projection": {"ProjectionType": projection}}

    types = {"id": "S", "number": "N", "colour": "S", "score": "N"}
    client.dynamodb(
        "CreateTable",
        TableName=name,
        BillingMode="PAY_PER_REQUEST",
        KeySchema=schema("id", "number"),
        AttributeDefinitions=[{"AttributeName": key, "AttributeType": kind} for key, kind in types.items()],
        LocalSecondaryIndexes=[index("local", "id", "ALL")],
        GlobalSecondaryIndexes=[index("global", "colour", "KEYS_ONLY")],
    )
    client.dynamodb("TagResource", ResourceArn=table_arn(name), Tags=[{"Key": "place", "Value": name}])
    expiry = {"Enabled": True, "AttributeName": "expires"}
    client.dynamodb("UpdateTimeToLive", TableName=name, TimeToLiveSpecification=expiry)
    client.dynamodb(
        "BatchWriteItem", RequestItems={name: [{"PutRequest": {"Item": item(n)}} for n in range(10)]}
    )


def create_bucket(client: Client, name: str) -> None:
    client.s3("PUT", f"/{name}", x_amz_acl="public-read" if name == "mixed" else "private")
    for key in ("small", "replaced", "deleted"):
        client.s3("PUT", f"/{name}/old/{key}", f"{key}\0\xff", content_type="text/x-test", x_amz_meta_key=key)
    body = text(name, OBJECT_BYTES[name])
    checksum = base64.b64encode(zlib.crc32(body.encode()).to_bytes(4, "big")).decode()
    client.s3("PUT", f"/{name}/old/file", body, x_amz_checksum_crc32=checksum)
    client.s3("PUT", f"/{name}/old/file?tagging", TAGS)
    # A bucket with lifecycle rules refuses uploads while the clock is behind, so this one stays empty.
    client.s3("PUT", f"/{name}-settings")
    for setting, document in BUCKET_SETTINGS.items():
        client.s3("PUT", f"/{name}-settings?{setting}", document, status=204 if setting == "tagging" else 200)


def send_messages(client: Client, name: str, numbers: range) -> None:
    attributes = {"bytes": {"DataType": "Binary", "BinaryValue": "AP8="}}
    entries = [{"Id": str(n), "MessageBody": f"{name} {n}", "MessageAttributes": attributes} for n in numbers]
    client.sqs("SendMessageBatch", QueueUrl=queue_url(name), Entries=entries)
    grouped = [entry | {"MessageGroupId": f"group-{n % 2}"} for n, entry in enumerate(entries)]
    client.sqs("SendMessageBatch", QueueUrl=queue_url(f"{name}.fifo"), Entries=grouped)


def create_queues(client: Client, name: str) -> None:
    policy = f'{{"deadLetterTargetArn":"arn:aws:sqs:us-east-1:000000000000:{name}-dead","maxReceiveCount":2}}'
    fifo = {"FifoQueue": "true", "ContentBasedDeduplication": "true"}
    client.sqs("CreateQueue", QueueName=f"{name}-dead")
    client.sqs("CreateQueue", QueueName=name, Attributes={"RedrivePolicy": policy}, tags={"place": name})
    client.sqs("CreateQueue", QueueName=f"{name}.fifo", Attributes=fifo)
    client.sqs("SendMessage", QueueUrl=queue_url(name), MessageBody="dead letter")
    for _ in range(3):
        client.sqs("ReceiveMessage", QueueUrl=queue_url(name), VisibilityTimeout=0)
    send_messages(client, name, range(5))


def create(client: Client, name: str) -> None:
    create_table(client, name)
    create_bucket(client, name)
    create_queues(client, name)
    for n in range(4):
        client.grpc("/RawKV/RawPut", {1: f"{name}\0{n}", 2: text(name, 1 + 1500 * n)})


def modify(client: Client, name: str) -> None:
    writes = [{"Update": update(name, 1)}, {"Delete": {"TableName": name, "Key": item_key(2)}}]
    client.dynamodb("TransactWriteItems", TransactItems=writes, ClientRequestToken=name)

    client.s3("PUT", f"/{name}/old/replaced", x_amz_copy_source=f"/{name}/old/small")
    client.s3("DELETE", f"/{name}/old/deleted", status=204)
    path = f"/{name}/old/multipart"
    upload = re.findall("<UploadId>(.*?)<", client.s3("POST", f"{path}?uploads")["body"])[0]
    etag = client.s3("PUT", f"{path}?partNumber=1&uploadId={upload}", text("part", 8_200))["headers"]["etag"]
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    client.s3(
        "POST", f"{path}?uploadId={upload}", f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"
    )

    for url in (queue_url(name), queue_url(f"{name}.fifo")):
        handle = client.sqs("ReceiveMessage", QueueUrl=url)["Messages"][0]["ReceiptHandle"]
        client.sqs("DeleteMessage", QueueUrl=url, ReceiptHandle=handle)
        client.sqs("ReceiveMessage", QueueUrl=url, VisibilityTimeout=1)
    send_messages(client, name, range(5, 8))

    put, delete = protobuf({1: f"{name}\0{0}", 2: "changed"}), protobuf({1: f"{name}\0{1}"})
    client.grpc("/pinion.v1.Transactions/Transact", {1: ""}, {4: put}, {5: delete}, {6: ""})


def split_first_route(client: Client) -> None:
    # The catalog's version and the id of its only route are below 128, so each is one byte.
    catalog = client.grpc("/Distribution/ListRoutes", {})["body"][5:]
    version, route = re.findall("(?s)^(?:\x08(.))?\x12.(?:\x08(.))?", catalog)[0]
    client.grpc(
        "/Distribution/SplitRange", {1: ord(version or "\0"), 2: ord(route or "\0"), 3: "mixed\0" + "1"}
    )


def write_tables(client: Client) -> None:
    create(client, "table")
    modify(client, "table")
    create(client, "mixed")
    split_first_route(client)


def write_log(client: Client) -> None:
    modify(client, "mixed")
    create(client, "log")
    modify(client, "log")
    # The visibility timeouts end.
    time.sleep(2)


def read(client: Client) -> None:
    for table in client.dynamodb("ListTables")["TableNames"]:
        for action in ("DescribeTable", "DescribeTimeToLive", "Scan"):
            client.dynamodb(action, TableName=table)
        client.dynamodb("ListTagsOfResource", ResourceArn=table_arn(table))
        client.dynamodb("GetItem", TableName=table, Key=item_key(1))
        for index, key, value in (("local", "id", "user-1"), ("global", "colour", "red")):
            client.dynamodb("Scan", TableName=table, IndexName=index)
            condition = {key: {"ComparisonOperator": "EQ", "AttributeValueList": [{"S": value}]}}
            client.dynamodb("Query", TableName=table, IndexName=index, KeyConditions=condition)

    client.s3("GET", "/")
    for bucket in PLACES:
        client.s3("GET", f"/{bucket}?acl")
        for setting in BUCKET_SETTINGS:
            client.s3("GET", f"/{bucket}-settings?{setting}")
        client.s3("GET", f"/{bucket}/old/file?tagging")
        client.s3("GET", f"/{bucket}/old/file", status=206, range="bytes=-600")
        client.s3("GET", f"/{bucket}/old/deleted", status=404)
        # A list shows modification times, so it leaves out the objects that the tests write.
        for key in re.findall("<Key>(.*?)<", client.s3("GET", f"/{bucket}?list-type=2&prefix=old")["body"]):
            client.s3("GET", f"/{bucket}/{key}", x_amz_checksum_mode="ENABLED")

    client.grpc("/RawKV/RawScanAt", {3: 100})
    for name in PLACES:
        client.grpc("/RawKV/RawGet", {1: f"{name}\0{0}"})
        client.sqs("ListQueueTags", QueueUrl=queue_url(name))
        for suffix in QUEUES:
            client.sqs("GetQueueAttributes", QueueUrl=queue_url(name + suffix), AttributeNames=["All"])


def write_after_upgrade(client: Client) -> None:
    """Also removes the new ids and times from the recorded replies."""
    for name in PLACES:
        client.dynamodb("UpdateItem", **update(name, 3), ReturnValues="ALL_NEW")
        client.dynamodb("PutItem", TableName=name, Item=item(20))
        client.dynamodb("DeleteItem", TableName=name, Key=item_key(4), ReturnValues="ALL_OLD")

        del client.s3("PUT", f"/{name}/new", x_amz_copy_source=f"/{name}/old/multipart")["body"]
        client.s3("DELETE", f"/{name}/old/multipart", status=204)

        del client.grpc("/RawKV/RawPut", {1: f"{name}\0{2}", 2: "new"})["body"]
        del client.grpc("/RawKV/RawDelete", {1: f"{name}\0{3}"})["body"]

        for suffix, count in zip(QUEUES, (7, 7, 1), strict=True):
            messages = client.drain(queue_url(name + suffix))
            if len(messages) != count:
                raise ValueError(f"{name}{suffix} should hold {count} messages: {messages}")
            for attributes in (message["Attributes"] for message in messages):
                if attributes["ApproximateReceiveCount"] == "1":
                    del attributes["ApproximateFirstReceiveTimestamp"]
        for suffix in QUEUES:
            url = queue_url(name + suffix)
            del client.sqs("SendMessage", QueueUrl=url, MessageBody="new", MessageGroupId="group-0")[
                "MessageId"
            ]


def read_new_objects(client: Client) -> None:
    for name in PLACES:
        client.s3("GET", f"/{name}/new")
