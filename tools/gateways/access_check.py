"""Checks signatures, ACL rights and TLS with boto3. `run` sets up the users, and calls it with two endpoints."""

import os
import sys

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError


def client(service, endpoint, key_id, secret=None):
    return boto3.client(
        service,
        endpoint_url=endpoint,
        region_name="eu-west-1",
        aws_access_key_id=key_id,
        aws_secret_access_key=secret or os.environ["AWS_SECRET_ACCESS_KEY"],
        config=Config(proxies={}),
    )


def refusal(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None


def check_dynamodb(endpoint):
    admin, reader = (client("dynamodb", endpoint, key_id) for key_id in ["admin", "reader"])
    for name in ["open", "closed"]:
        admin.create_table(
            TableName=name,
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )
    key = {"id": {"S": "a"}}
    admin.put_item(TableName="open", Item=key)
    assert reader.get_item(TableName="open", Key=key)["Item"] == key
    assert reader.list_tables()["TableNames"] == ["open"]
    assert refusal(reader.get_item, TableName="closed", Key=key) == "AccessDeniedException"
    assert refusal(reader.put_item, TableName="open", Item=key) == "AccessDeniedException"
    writer = client("dynamodb", endpoint, "writer")
    writer.put_item(TableName="closed", Item=key)
    assert refusal(writer.delete_table, TableName="closed") == "AccessDeniedException"
    for key_id in ["nobody", "disabled"]:
        assert refusal(client("dynamodb", endpoint, key_id).list_tables) == "UnrecognizedClientException"
    assert refusal(client("dynamodb", endpoint, "admin", "wrong").list_tables) == "InvalidSignatureException"


def check_sqs(endpoint):
    admin, reader = (client("sqs", endpoint, key_id) for key_id in ["admin", "reader"])
    url = admin.create_queue(QueueName="closed")["QueueUrl"]
    assert url.startswith(endpoint), url
    assert "AccessDenied" in refusal(reader.send_message, QueueUrl=url, MessageBody="a")
    assert refusal(client("sqs", endpoint, "admin", "wrong").list_queues) == "SignatureDoesNotMatch"


if __name__ == "__main__":
    check_dynamodb(sys.argv[1])
    check_sqs(sys.argv[2])
    print("signatures, rights and TLS work")
