"""Producers and workers for the Laneway message broker.

`Client` blocks and `AsyncClient` is for asyncio. They have the same methods.

The blocking classes have the details and the examples, in which `client` is a `laneway.Client`. Start with
`laneway.MessageQueue.job`, `laneway.MessageQueue.send` or `laneway.LaneQueue.send`.
"""

from ._async import AsyncClient, AsyncLaneQueue, AsyncMessageQueue
from ._errors import (
    AuthError,
    ConditionError,
    DeadLetter,
    InvalidRequestError,
    JobCancelled,
    JobError,
    JobTimeoutError,
    LanewayError,
    LockLostError,
    NotFoundError,
    OutcomeUnknownError,
    Postpone,
    RetryAfter,
    SendManyError,
    SignatureError,
    Sleep,
    Suspended,
    TransactionError,
    UnavailableError,
    WaitTimeout,
)
from ._failures import Failure
from ._follow import JobEvent
from ._groups import AsyncGroup
from ._jobs.blocking import Job, JobFunction, JobHandle, Workflow, WorkflowHandle
from ._jobs.calls import JobCall
from ._jobs.functions import AsyncJob, AsyncJobFunction
from ._jobs.handles import AsyncJobHandle
from ._jobs.log import JobLogHandler
from ._kv import AsyncKv, Entry, Written
from ._limits import KeyLimits, Limits, Rate
from ._locks import AsyncLock, AsyncPermit
from ._message import FailedMessage, Message, Sent
from ._middleware import Outgoing
from ._outbox import outbox_execute, outbox_insert
from ._retries import Backoff
from ._schedules import AsyncSchedule
from ._sync import Client, LaneQueue, MessageQueue, Transaction, Worker
from ._sync_state import Group, Kv, Lock, Permit, Schedule, Timers, Topic
from ._timers import AsyncTimers, Timer
from ._topics import AsyncTopic
from ._transaction import AsyncTransaction
from ._webhook import verify_webhook
from ._worker import AsyncWorker
from ._workflows import AsyncWorkflow, AsyncWorkflowHandle

__all__ = [
    "AsyncClient",
    "AsyncGroup",
    "AsyncJob",
    "AsyncJobFunction",
    "AsyncJobHandle",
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
    "AsyncWorkflow",
    "AsyncWorkflowHandle",
    "AuthError",
    "Backoff",
    "Client",
    "ConditionError",
    "DeadLetter",
    "Entry",
    "FailedMessage",
    "Failure",
    "Group",
    "InvalidRequestError",
    "Job",
    "JobCall",
    "JobCancelled",
    "JobError",
    "JobEvent",
    "JobFunction",
    "JobHandle",
    "JobLogHandler",
    "JobTimeoutError",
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
    "Outgoing",
    "Permit",
    "Postpone",
    "Rate",
    "RetryAfter",
    "Schedule",
    "SendManyError",
    "Sent",
    "SignatureError",
    "Sleep",
    "Suspended",
    "Timer",
    "Timers",
    "Topic",
    "Transaction",
    "TransactionError",
    "UnavailableError",
    "WaitTimeout",
    "Worker",
    "Workflow",
    "WorkflowHandle",
    "Written",
    "outbox_execute",
    "outbox_insert",
    "verify_webhook",
]
