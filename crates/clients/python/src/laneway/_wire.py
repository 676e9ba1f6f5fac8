"""The JSON bodies, reduced to the fields that the library uses.

Each class has the name of its schema in the broker's OpenAPI document, against which a test checks it.
"""

from typing import Any, Literal, TypedDict


class ErrorDetail(TypedDict):
    code: str
    message: str
    retryable: bool


class QueueRouting(TypedDict):
    seed: str
    slot: int | None


class Routing(TypedDict):
    node: int
    slots: list[int]
    leaders: list[int | None]
    queue: QueueRouting | None


# Lane queues


class PushItem(TypedDict):
    queue: str
    partition: str
    transactionId: str
    payload: Any


class PushResult(TypedDict, total=False):
    message_id: str
    status: Literal["queued", "duplicate", "error"]
    error: str | None
    code: str | None


class Message(TypedDict):
    id: str
    transactionId: str
    partition: str
    partitionId: str
    leaseId: str
    consumerGroup: str
    deliveryAttempt: int
    data: Any


class AckRequest(TypedDict, total=False):
    transactionId: str
    partitionId: str
    leaseId: str
    status: str
    error: str


class AckBatchRequest(TypedDict):
    acknowledgments: list[AckRequest]
    consumerGroup: str


class AckResult(TypedDict):
    success: bool
    error: str | None


class ExtendRequest(TypedDict):
    seconds: int


class ExtendResponse(TypedDict):
    renewed: int


class TransactionOperation(TypedDict, total=False):
    type: str
    queue: str
    partition: str
    payload: Any
    transactionId: str
    partitionId: str
    leaseId: str
    consumerGroup: str


class TransactionResponse(TypedDict, total=False):
    failedIndex: int
    kvReason: str
    value: Any
    version: int
    success: bool
    reason: str | None
    error: str | None


# KV and timers


class KvResult(TypedDict, total=False):
    applied: bool | None
    reason: str | None
    value: Any
    version: int | None


class KvRow(TypedDict, total=False):
    key: str
    value: Any
    version: int
    expiresAt: str | None


class TimerRow(TypedDict, total=False):
    timerKey: str
    partition: str
    deliverAt: str
    messageId: str
    payload: str | None


# Message queues


class RescheduleRequest(TypedDict, total=False):
    delay: int
    deliverAt: str


class SendMessage(TypedDict, total=False):
    body: str
    attributes: dict[str, str]
    groupId: str
    dedupId: str
    priority: int
    uniqueKey: str
    onDuplicate: Literal["ignore", "replace"]
    ttl: int


class SendResult(TypedDict, total=False):
    messageId: str | None
    duplicate: bool | None
    error: ErrorDetail | None


class SendResponse(TypedDict):
    messages: list[SendResult]


class ReceiveRequest(TypedDict, total=False):
    maxMessages: int
    waitTime: int
    visibilityTimeout: int
    ack: list[str]


class ReceivedMessage(TypedDict):
    messageId: str
    body: str
    attributes: dict[str, str]
    receiveCount: int
    groupId: str | None
    receipt: str


class SettleResult(TypedDict, total=False):
    ok: bool
    error: ErrorDetail | None


class ReceiveResponse(TypedDict, total=False):
    messages: list[ReceivedMessage]
    acks: list[SettleResult] | None


class Nack(TypedDict, total=False):
    receipt: str
    delay: int
    error: str


class VisibilityChange(TypedDict):
    receipt: str
    visibilityTimeout: int


class SettleResponse(TypedDict):
    results: list[SettleResult]


class RedrivePolicy(TypedDict):
    deadLetterQueue: str
    maxReceiveCount: int


class RetryPolicy(TypedDict):
    delay: int
    backoff: Literal["fixed", "exponential"]


class Rate(TypedDict):
    count: int
    per: int


class KeyLimits(TypedDict, total=False):
    rate: Rate | None
    maxInFlight: int | None


class QueueLimits(KeyLimits, total=False):
    perKey: KeyLimits


class QueueRequest(TypedDict, total=False):
    name: str
    type: Literal["standard", "fifo"]
    retention: int
    contentBasedDeduplication: bool
    redrive: RedrivePolicy
    retry: RetryPolicy
    limits: QueueLimits | None
    deadLetterOnExpiry: bool
    encryptionEnabled: bool


# Dead letters


class Letter(TypedDict):
    id: str
    orderingKey: str | None
    origin: str
    error: str
    attempts: int
    failedAt: str
    preview: str
    payloadBytes: int


class Letters(TypedDict):
    messages: list[Letter]
    nextCursor: str | None


class BulkTask(TypedDict):
    id: str | None
    status: str
    processed: int
    failure: str | None
