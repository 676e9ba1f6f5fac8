"""A sender or consumer of boto3, with its default timeouts and retries."""

import os
import traceback

import boto3
from botocore.exceptions import BotoCoreError, ClientError
from protocol import ROLE, URLS, report, send_each

os.environ.update(
    AWS_EC2_METADATA_DISABLED="true",
    AWS_CONFIG_FILE=os.devnull,
    AWS_SHARED_CREDENTIALS_FILE=os.devnull,
    AWS_ACCESS_KEY_ID="dummy",
    AWS_SECRET_ACCESS_KEY="dummy",
)
sqs = boto3.client("sqs", endpoint_url=URLS[0], region_name="us-east-1")
queue = sqs.create_queue(QueueName="boto3")["QueueUrl"]


def consume() -> None:
    messages = sqs.receive_message(QueueUrl=queue, MaxNumberOfMessages=10, WaitTimeSeconds=20).get("Messages", [])
    for message in messages:
        report("start", int(message["Body"]))
    if messages:
        entries = [{"Id": str(n), "ReceiptHandle": message["ReceiptHandle"]} for n, message in enumerate(messages)]
        sqs.delete_message_batch(QueueUrl=queue, Entries=entries)


if ROLE == "work":
    while True:
        try:
            consume()
        except (BotoCoreError, ClientError):
            traceback.print_exc()
else:
    send_each(lambda n: sqs.send_message(QueueUrl=queue, MessageBody=str(n))["MessageId"])
