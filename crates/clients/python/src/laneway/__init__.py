"""Producers and workers for the Laneway message broker.

`Client` blocks and `AsyncClient` is for asyncio. They have the same methods.
"""

from ._async import AsyncClient, AsyncLaneQueue, AsyncMessageQueue
from ._errors import (
    AuthError,
    DeadLetter,
    InvalidRequestError,
    LanewayError,
    NotFoundError,
    OutcomeUnknownError,
    RetryAfter,
    SignatureError,
    TransactionError,
    UnavailableError,
)
from ._message import FailedMessage, Message, Sent
from ._sync import Client, LaneQueue, MessageQueue, Transaction, Worker
from ._transaction import AsyncTransaction
from ._webhook import verify_webhook
from ._worker import AsyncWorker

__all__ = [
    "AsyncClient",
    "AsyncLaneQueue",
    "AsyncMessageQueue",
    "AsyncTransaction",
    "AsyncWorker",
    "AuthError",
    "Client",
    "DeadLetter",
    "FailedMessage",
    "InvalidRequestError",
    "LaneQueue",
    "LanewayError",
    "Message",
    "MessageQueue",
    "NotFoundError",
    "OutcomeUnknownError",
    "RetryAfter",
    "Sent",
    "SignatureError",
    "Transaction",
    "TransactionError",
    "UnavailableError",
    "Worker",
    "verify_webhook",
]
