"""Every SNS action and STS GetCallerIdentity through boto3, on alternating nodes, with a kill."""

import itertools
import json
import os
import queue
import threading
import time
import urllib.request
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import boto3
from botocore.config import Config

URLS = os.environ["LANEWAY_URLS"].split(",")
CONFIG = Config(retries={"mode": "standard", "max_attempts": 20})
TIMEOUT_SECONDS = 120


def in_turn(service: str) -> Callable[[], Any]:
    clients = [boto3.client(service, endpoint_url=url, region_name="us-east-1", config=CONFIG) for url in URLS]
    return itertools.cycle(clients).__next__


sns, sqs, sts = in_turn("sns"), in_turn("sqs"), in_turn("sts")


def fails(exception: str, call: Callable[[Any], object]) -> None:
    client = sns()
    try:
        call(client)
    except getattr(client.exceptions, exception):
        return
    raise AssertionError(f"expected {exception}")


def subscribe_queue(topic: str, name: str, **attributes: str) -> str:
    url = sqs().create_queue(QueueName=name, Attributes={"FifoQueue": str(name.endswith(".fifo"))})["QueueUrl"]
    arn = sqs().get_queue_attributes(QueueUrl=url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
    return str(sns().subscribe(TopicArn=topic, Protocol="sqs", Endpoint=arn, Attributes=attributes)["SubscriptionArn"])


def receive(name: str, count: int) -> list[Any]:
    messages: list[Any] = []
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while len(messages) < count:
        assert time.monotonic() < deadline, f"{name} has only {messages}"
        response = sqs().receive_message(QueueUrl=name, MaxNumberOfMessages=10, WaitTimeSeconds=5, MessageAttributeNames=["All"])
        for message in response.get("Messages", []):
            sqs().delete_message(QueueUrl=name, ReceiptHandle=message["ReceiptHandle"])
            messages.append(message)
    return messages


def management() -> None:
    account = sts().get_caller_identity()["Account"]
    topic = sns().create_topic(Name="admin", Tags=[{"Key": "a", "Value": "<&>"}])["TopicArn"]
    assert topic == f"arn:aws:sns:us-east-1:{account}:admin"
    assert {"TopicArn": topic} in sns().list_topics()["Topics"]
    sns().tag_resource(ResourceArn=topic, Tags=[{"Key": "b", "Value": ""}, {"Key": "c", "Value": "1"}])
    sns().untag_resource(ResourceArn=topic, TagKeys=["c"])
    assert sns().list_tags_for_resource(ResourceArn=topic)["Tags"] == [{"Key": "a", "Value": "<&>"}, {"Key": "b", "Value": ""}]
    sns().set_topic_attributes(TopicArn=topic, AttributeName="DisplayName", AttributeValue="Admin")
    assert sns().get_topic_attributes(TopicArn=topic)["Attributes"]["DisplayName"] == "Admin"
    fails("InvalidParameterException", lambda client: client.create_topic(Name="admin", Attributes={"DisplayName": "Other"}))
    fails("EmptyBatchRequestException", lambda client: client.publish_batch(TopicArn=topic, PublishBatchRequestEntries=[]))

    subscription = subscribe_queue(topic, "admin")
    sns().set_subscription_attributes(SubscriptionArn=subscription, AttributeName="RawMessageDelivery", AttributeValue="true")
    assert sns().get_subscription_attributes(SubscriptionArn=subscription)["Attributes"]["RawMessageDelivery"] == "true"
    [listed] = sns().list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"]
    assert listed["SubscriptionArn"] == subscription and listed in sns().list_subscriptions()["Subscriptions"]
    sns().unsubscribe(SubscriptionArn=subscription)
    assert sns().list_subscriptions_by_topic(TopicArn=topic)["Subscriptions"] == []
    sns().delete_topic(TopicArn=topic)
    fails("NotFoundException", lambda client: client.publish(TopicArn=topic, Message="a"))
    fails("ResourceNotFoundException", lambda client: client.list_tags_for_resource(ResourceArn=topic))


def filters_and_envelopes() -> None:
    topic = sns().create_topic(Name="orders")["TopicArn"]
    subscribe_queue(topic, "large", FilterPolicyScope="MessageBody", FilterPolicy='{"total": [{"numeric": [">", 100]}]}')
    subscribe_queue(topic, "red", RawMessageDelivery="true", FilterPolicy='{"colour": ["red"]}')
    attributes = {"colour": {"DataType": "String", "StringValue": "red"}, "b": {"DataType": "Binary", "BinaryValue": b"\0\xff"}}
    sns().publish(TopicArn=topic, Message=" <é> & \r\n", MessageAttributes=attributes)
    message_id = sns().publish(TopicArn=topic, Message='{"total": 101}', Subject="s")["MessageId"]
    raw = receive("red", 1)[0]
    assert (raw["Body"], raw["MessageAttributes"]) == (" <é> & \r\n", attributes)
    envelope = json.loads(receive("large", 1)[0]["Body"])
    assert [envelope[name] for name in ["MessageId", "TopicArn", "Subject", "Message"]] == [message_id, topic, "s", '{"total": 101}']


def http_endpoint() -> None:
    posts: queue.Queue[Any] = queue.Queue()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            posts.put(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(204)
            self.end_headers()

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    topic = sns().create_topic(Name="hooks")["TopicArn"]
    pending = sns().subscribe(TopicArn=topic, Protocol="http", Endpoint=f"http://127.0.0.1:{server.server_port}/")
    assert pending["SubscriptionArn"] == "pending confirmation"
    post = posts.get(timeout=TIMEOUT_SECONDS)
    assert post["SubscribeURL"].startswith(tuple(f"{url}/" for url in URLS))
    confirmed = urllib.request.urlopen(post["SubscribeURL"]).read().decode()
    assert sns().confirm_subscription(TopicArn=topic, Token=post["Token"])["SubscriptionArn"] in confirmed
    sns().publish(TopicArn=topic, MessageStructure="json", Message='{"default": "a", "http": "b"}')
    while post["Type"] != "Notification":
        post = posts.get(timeout=TIMEOUT_SECONDS)
    assert post["Message"] == "b"
    sns().delete_topic(TopicArn=topic)


def fifo_across_a_kill() -> None:
    topic = sns().create_topic(Name="events.fifo", Attributes={"FifoTopic": "true", "ContentBasedDeduplication": "true"})["TopicArn"]
    names = ["first.fifo", "second.fifo"]
    for name in names:
        subscribe_queue(topic, name, RawMessageDelivery="true")
    bodies = [str(number) for number in range(30)]
    # The batch before the kill is published again after it, and must be dropped.
    for start, kill in [(0, False), (10, True), (10, False), (20, False)]:
        entries = [{"Id": body, "Message": body, "MessageGroupId": "g"} for body in bodies[start : start + 10]]
        while sns().publish_batch(TopicArn=topic, PublishBatchRequestEntries=entries)["Failed"]:
            time.sleep(0.1)
        if kill:
            print("kill 1", flush=True)
            assert input() == "ready 1"
    for name in names:
        assert [message["Body"] for message in receive(name, len(bodies))] == bodies


management()
filters_and_envelopes()
http_endpoint()
fifo_across_a_kill()
print(f"boto3 {boto3.__version__} (SNS and STS): ok")
