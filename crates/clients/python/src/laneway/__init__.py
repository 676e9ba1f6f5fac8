"""Producers and workers for the Laneway message broker.

`Client` blocks and `AsyncClient` is for asyncio. They have the same methods.
"""

from ._async import AsyncClient, AsyncLaneQueue, AsyncMessageQueue
from ._errors import (
    AuthError,
    ConditionError,
    DeadLetter,
    InvalidRequestError,
    LanewayError,
    LockLostError,
    NotFoundError,
    OutcomeUnknownError,
    Postpone,
    RetryAfter,
    SignatureError,
    TransactionError,
    UnavailableError,
)
from ._jobs import KeyLimits, Limits, Rate
from ._kv import AsyncKv, Entry, Written
from ._locks import AsyncLock, AsyncPermit
from ._message import FailedMessage, Message, Sent
from ._schedules import AsyncSchedule
from ._sync import Client, LaneQueue, MessageQueue, Transaction, Worker
from ._sync_state import Kv, Lock, Permit, Schedule, Timers, Topic
from ._timers import AsyncTimers, Timer
from ._topics import AsyncTopic
from ._transaction import AsyncTransaction
from ._webhook import verify_webhook
from ._worker import AsyncWorker

__all__ = [
    "AsyncClient",
    "AsyncKv",
    "AsyncLaneQueue",
    "AsyncLock",
    "AsyncMessageQueue",
    "AsyncPermit",
    "AsyncSchedule",
    "AsyncTimers",
    "AsyncTopic",
    "AsyncTransaction",
    "AsyncWorker",
    "AuthError",
    "Client",
    "ConditionError",
    "DeadLetter",
    "Entry",
    "FailedMessage",
    "InvalidRequestError",
    "KeyLimits",
    "Kv",
    "LaneQueue",
    "LanewayError",
    "Limits",
    "Lock",
    "LockLostError",
    "Message",
    "MessageQueue",
    "NotFoundError",
    "OutcomeUnknownError",
    "Permit",
    "Postpone",
    "Rate",
    "RetryAfter",
    "Schedule",
    "Sent",
    "SignatureError",
    "Timer",
    "Timers",
    "Topic",
    "Transaction",
    "TransactionError",
    "UnavailableError",
    "Worker",
    "Written",
    "verify_webhook",
]
