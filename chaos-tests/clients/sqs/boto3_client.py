"""Every SQS action through boto3, on alternating nodes. The argument is the protocol that this boto3 must speak."""

import itertools
import json
import os
import sys
import time
import urllib.request
from collections.abc import Callable
from typing import Any

import boto3

PROTOCOL = sys.argv[1]
CLIENTS = [
    boto3.client(
        "sqs",
        endpoint_url=url,
        region_name="us-east-1",
        aws_access_key_id=os.environ["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=os.environ["AWS_SECRET_ACCESS_KEY"],
    )
    for url in os.environ["LANEWAY_URLS"].split(",")
]
TURNS = itertools.cycle(CLIENTS)


def sqs() -> Any:
    return next(TURNS)


def fails(exception: str, call: Callable[[Any], object]) -> None:
    client = sqs()
    try:
        call(client)
    except getattr(client.exceptions, exception):
        return
    raise AssertionError(f"expected {exception}")


def attribute(url: str, name: str) -> str:
    return str(sqs().get_queue_attributes(QueueUrl=url, AttributeNames=[name])["Attributes"][name])


def queues(prefix: str) -> None:
    name = f"{prefix}-admin"
    url = sqs().create_queue(QueueName=name, tags={"a": "<&>"})["QueueUrl"]
    assert sqs().get_queue_url(QueueName=name)["QueueUrl"].endswith(name)
    assert len(sqs().list_queues(QueueNamePrefix=name)["QueueUrls"]) == 1
    fails("QueueNameExists", lambda client: client.create_queue(QueueName=name, Attributes={"DelaySeconds": "1"}))
    sqs().tag_queue(QueueUrl=url, Tags={"b": "", "c": "1"})
    sqs().untag_queue(QueueUrl=url, TagKeys=["c"])
    assert sqs().list_queue_tags(QueueUrl=url)["Tags"] == {"a": "<&>", "b": ""}
    sqs().add_permission(QueueUrl=url, Label="l", AWSAccountIds=["1"], Actions=["SendMessage"])
    assert json.loads(attribute(url, "Policy"))["Statement"][0]["Action"] == "SQS:SendMessage"
    sqs().remove_permission(QueueUrl=url, Label="l")
    sqs().purge_queue(QueueUrl=url)
    sqs().delete_queue(QueueUrl=url)
    fails("QueueDoesNotExist", lambda client: client.send_message(QueueUrl=url, MessageBody="a"))


def fifo_batches(prefix: str) -> None:
    settings = {"FifoQueue": "true", "ContentBasedDeduplication": "true", "VisibilityTimeout": "600"}
    url = sqs().create_queue(QueueName=f"{prefix}.fifo", Attributes=settings)["QueueUrl"]
    fails("EmptyBatchRequest", lambda client: client.send_message_batch(QueueUrl=url, Entries=[]))
    fails("ReceiptHandleIsInvalid", lambda client: client.delete_message(QueueUrl=url, ReceiptHandle="x"))
    bodies = [str(number) for number in range(10)]
    sqs().send_message_batch(QueueUrl=url, Entries=[{"Id": body, "MessageBody": body, "MessageGroupId": "g"} for body in bodies])
    attempts = [sqs().receive_message(QueueUrl=url, MaxNumberOfMessages=10, ReceiveRequestAttemptId="1")["Messages"] for _ in range(3)]
    assert attempts[0] == attempts[1] == attempts[2] and [message["Body"] for message in attempts[0]] == bodies
    handles = [{"Id": message["MessageId"], "ReceiptHandle": message["ReceiptHandle"]} for message in attempts[0]]
    extended = sqs().change_message_visibility_batch(QueueUrl=url, Entries=[{**handle, "VisibilityTimeout": 700} for handle in handles])
    assert len(extended["Successful"]) == len(sqs().delete_message_batch(QueueUrl=url, Entries=handles)["Successful"]) == 10
    assert attribute(url, "ApproximateNumberOfMessagesNotVisible") == "0"


def dead_letters(prefix: str) -> None:
    url, dead = (sqs().create_queue(QueueName=f"{prefix}-{name}")["QueueUrl"] for name in ["jobs", "dead"])
    arn = attribute(dead, "QueueArn")
    sqs().set_queue_attributes(QueueUrl=url, Attributes={"RedrivePolicy": json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1})})
    assert len(sqs().list_dead_letter_source_queues(QueueUrl=dead)["queueUrls"]) == 1
    body = " <é> & \r\n"
    attributes = {"a": {"DataType": "Binary", "BinaryValue": b"\0\xff"}, "Z": {"DataType": "Number.int", "StringValue": "42"}}
    sqs().send_message(QueueUrl=url, MessageBody=body, MessageAttributes=attributes)
    [message] = sqs().receive_message(QueueUrl=url, VisibilityTimeout=600)["Messages"]
    sqs().change_message_visibility(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
    assert "Messages" not in sqs().receive_message(QueueUrl=url)
    task = sqs().start_message_move_task(SourceArn=arn)["TaskHandle"]
    deadline = time.monotonic() + 120
    while sqs().list_message_move_tasks(SourceArn=arn)["Results"][0]["Status"] != "COMPLETED":
        assert time.monotonic() < deadline
        time.sleep(0.1)
    assert sqs().cancel_message_move_task(TaskHandle=task)["ApproximateNumberOfMessagesMoved"] == 1
    [message] = sqs().receive_message(QueueUrl=url, MessageAttributeNames=["All"])["Messages"]
    assert (message["Body"], message["MessageAttributes"]) == (body, attributes)
    sqs().delete_message(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    if PROTOCOL == "query":
        presigned = sqs().generate_presigned_url("send_message", {"QueueUrl": url, "MessageBody": body}, HttpMethod="GET")
        assert b"<MessageId>" in urllib.request.urlopen(presigned).read()


def run(scenario: Callable[[str], None]) -> None:
    """A request that the SDK retries during an election may apply twice. Only then does a failed scenario start over."""
    retries: list[int] = []
    for client in CLIENTS:
        client.meta.events.register("after-call", lambda parsed, **_: retries.append(parsed["ResponseMetadata"]["RetryAttempts"]))
    for attempts_left in (2, 1, 0):
        retries.clear()
        try:
            return scenario(f"{PROTOCOL}{attempts_left}")
        except Exception:
            if not any(retries) or not attempts_left:
                raise


assert sqs().meta.service_model.protocol == PROTOCOL
run(queues)
run(fifo_batches)
run(dead_letters)
print(f"boto3 {boto3.__version__} ({PROTOCOL}): ok")
