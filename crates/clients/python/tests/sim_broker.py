"""A scripted broker for standard queues, which takes the place of `Transport.request`."""

import asyncio
import itertools
import json
from dataclasses import dataclass, field
from urllib.parse import parse_qsl

from laneway import _errors

QUEUE = {
    "redrive": {"maxReceiveCount": 10},
    "retry": {"delay": 1, "backoff": "exponential", "maxDelay": 3600},
    "deadLetterOnRetention": True,
}
EXPIRED = {"error": {"code": "receipt_expired", "message": "", "retryable": False}}
CODES = {400: "invalid_request", 413: "http_413", 429: "overloaded", 503: "no_leader", 507: "storage_full"}


@dataclass(eq=False)
class Record:
    # What its handler does, and after how many seconds.
    act: str
    seconds: float = 0
    name: str = "work"
    queue: str = "jobs"
    limit: int | None = None
    group: str | None = None
    unique: bool = False
    # Its handler sends this job, and waits until it has succeeded.
    child: "Record | None" = None
    # When it is ready, or when its lease ends.
    due: float = 0
    id: int = 0
    state: str = "ready"
    attempts: int = 0
    expiries: int = 0
    sleeps: int = 0
    unknowns: int = 0
    progress: object = None
    result: object = None
    error: str | None = None
    output: list = field(default_factory=list, repr=False)
    memos: list = field(default_factory=list, repr=False)
    # By key, when its waits time out.
    deadlines: dict = field(default_factory=dict, repr=False)
    deliveries: list = field(default_factory=list, repr=False)


@dataclass(eq=False)
class Delivery:
    record: Record
    receive_id: str
    is_unconfirmed: bool
    leased: float
    # A verb, "expired", "lost", "withheld" or "cancelled".
    end: str | None = None
    # Its response had the hint `mayPrefetchJobs`, and its request had no handler for it.
    has_hint: bool = False
    is_prefetched: bool = False
    # The simulation notes these: the worker's process, the handler's `Job`, and its times.
    process: object = None
    job: object = None
    returned: object = None
    arrived: float | None = None
    started: float | None = None
    finished: float | None = None
    # The place of its first output, and what its handler has emitted.
    first_place: int = 0
    emitted: str = ""
    # Its lease ended in one of the ways that rule 4 allows.
    is_excused: bool = False


def limit(record):
    return record.limit or (1 if record.name == "once" else 10)


def text_of(delivery):
    """What a follower shows, if this is the latest delivery."""
    output = delivery.record.output
    entries = (
        [each for start, end in entry["repeat"] for each in output[start:end]]
        if "repeat" in entry
        else [entry]
        for entry in output[delivery.first_place :]
    )
    return "".join(each["value"] for each in itertools.chain(*entries))


def may_prefetch(record):
    is_free = record.queue == "jobs" and not record.unique and not record.group
    return is_free and record.attempts == 1 and limit(record) >= 5


def refusal(status):
    return _errors.of_response(status, {"error": {"code": CODES[status]}})


class Broker:
    def __init__(self, records, clock, on_end):
        self.records, self.clock, self.on_end = records, clock, on_end
        self.deliveries, self.has_low_disk = [], False
        self.verbs = []
        for number, record in enumerate(records):
            record.id = number

    def in_flight(self):
        return [each.deliveries[-1] for each in self.records if each.state == "running"]

    def expire(self):
        for each in self.in_flight():
            if each.record.due <= self.clock():
                self.end(each, "expired", gives_back=each.is_unconfirmed)

    def end(self, delivery, how, state="ready", delay=0, gives_back=False):
        record, delivery.end = delivery.record, how
        record.attempts -= gives_back
        if not gives_back:
            record.expiries = record.expiries + 1 if how == "expired" else 0
        is_spent = state == "ready" and record.attempts >= (record.limit or 10)
        record.state, record.due = "dead" if is_spent else state, self.clock() + delay
        self.on_end(delivery)

    async def respond(self, path, body, headers, is_open):
        if path.startswith("/v1/schedules"):
            return {"schedules": [], "nextCursor": None}
        queue, _, verb = path.removeprefix("/v1/queues/").partition("/")
        self.expire()
        self.verbs.append(verb)
        if verb == "watch":
            return await self.watch(body)
        if not verb:
            return QUEUE
        if self.has_low_disk and verb in ("sleep", "append"):
            raise refusal(507)
        if verb == "memos" and body.get("waits"):
            deadlines = self.deliveries[int(body["receipt"])].record.deadlines
            over = (key for key, at in deadlines.items() if at <= self.clock())
            return {
                "outcomes": [{"key": key, "kind": "wake", "timedOut": True} for key in over],
                "nextCursor": None,
            }
        if verb == "memos":
            return self.read_memos(self.deliveries[int(body["receipt"])], int(body.get("cursor", 0)))
        if verb != "receive":
            return {"results": [self.settle(verb, each) for each in body["receipts"]]}
        acks = [self.settle("ack", each) for each in body.get("ack", []) + body.get("results", [])]
        for each in self.in_flight():
            if each.receive_id in headers.get("x-laneway-lost-receives", ""):
                self.end(each, "lost", gives_back=True)
        messages = self.receive(queue, body, headers)
        for _ in range(body.get("waitTime", 0)):
            if not messages:
                await asyncio.sleep(1)
                messages = self.receive(queue, body, headers) if is_open() else []
        assert not body.get("prefetch") or (
            body["prefetch"] <= body["maxMessages"] and "waitTime" not in body
        )
        deliveries = [self.deliveries[int(each["receipt"])] for each in messages]
        has_hint = all(may_prefetch(each.record) for each in deliveries)
        for at, each in enumerate(deliveries):
            each.has_hint, each.is_prefetched = has_hint, at >= body["maxMessages"] - body.get("prefetch", 0)
            if each.is_prefetched and not has_hint:
                self.end(each, "withheld", gives_back=True)
                messages.pop()
        hints = {"mayPrefetch": False, "needsBackoff": False, "mayPrefetchJobs": has_hint, "takesCosts": True}
        return {"acks": acks, "messages": messages, "hints": hints}

    def read_memos(self, delivery, at):
        if delivery.end:
            raise _errors.of_response(409, EXPIRED)
        memos = delivery.record.memos
        return {"memos": memos[at : at + 1], "nextCursor": str(at + 1) if memos[at + 1 :] else None}

    async def watch(self, body):
        deliveries = {each: self.deliveries[int(each)] for each in body["receipts"]}
        # Quick jobs pay nothing.
        assert all(self.clock() - each.leased >= 0.5 for each in deliveries.values())
        for _ in range(4 * body["waitTime"]):
            if ended := [receipt for receipt, each in deliveries.items() if each.end]:
                break
            await asyncio.sleep(0.25)
        return {"ended": ended}

    def receive(self, queue, body, headers):
        now, declared = self.clock(), dict(parse_qsl(headers.get("x-laneway-job-attempts", "")))
        ready = (
            each for each in self.records if (each.queue, each.state) == (queue, "ready") and each.due <= now
        )
        free = (each for each in ready if not self.is_taken(each.group))
        messages = []
        for record in itertools.islice(free, body["maxMessages"]):
            record.state, record.due = "running", now + body["visibilityTimeout"]
            record.attempts += 1
            is_last = record.attempts >= (record.limit or int(declared.get(record.name, 10)))
            record.deliveries.append(Delivery(record, headers["x-laneway-receive-id"], is_last, now))
            self.deliveries.append(record.deliveries[-1])
            job = {"id": str(record.id), "maxAttempts": record.limit, "confirmStart": is_last}
            job |= {"expiries": min(record.expiries, 4), "unique": record.unique, "sleeps": record.sleeps}
            job |= {"outputs": len(record.output), "memos": len(record.memos)}
            record.deliveries[-1].first_place = len(record.output)
            receipt = str(len(self.deliveries) - 1)
            messages.append(
                {
                    "messageId": str(record.id),
                    "receipt": receipt,
                    "receiveCount": record.attempts,
                    "groupId": record.group,
                    "attributes": {"job": record.name, "delivery": receipt},
                    "body": json.dumps({"row": {"price": 5}}),
                    "job": job if queue == "jobs" else None,
                }
            )
        return messages

    def is_taken(self, group):
        return group and any(each.record.group == group for each in self.in_flight())

    def settle(self, verb, entry):
        entry = {"receipt": entry} if isinstance(entry, str) else entry
        delivery = self.deliveries[int(entry["receipt"])]
        record = delivery.record
        if delivery.end:
            return {} if delivery.end == verb and verb in ("ack", "sleep") else EXPIRED
        record.error = entry.get("error", record.error)
        match verb:
            case "append":
                name = "output" if "output" in entry else "memos"
                stored, at = getattr(record, name), entry["at"]
                assert at == len(stored) or stored[at:] == entry[name]
                stored[at:] = entry[name]
            case "start":
                delivery.is_unconfirmed = False
            case "visibility":
                record.due = self.clock() + entry["visibilityTimeout"]
                record.progress = entry.get("progress", record.progress)
            case "ack" | "dead-letter":
                record.result = entry.get("result")
                self.end(delivery, verb, "succeeded" if verb == "ack" else "dead")
            case "release" | "sleep":
                record.sleeps += verb == "sleep"
                assert not entry.get("interrupted") or not delivery.is_unconfirmed
                now, waits = self.clock(), entry.get("waits", [])
                ends = [
                    record.deadlines.setdefault(each["key"], now + each["timeout"]) - now for each in waits
                ]
                self.end(delivery, verb, delay=min(ends, default=entry.get("delay", 0)), gives_back=True)
            case "nack":
                is_free = record.error.startswith('unknown job "') and record.unknowns < 10 - (
                    record.limit or 10
                )
                record.unknowns += is_free
                self.end(delivery, verb, delay=entry.get("delay", 3), gives_back=is_free)
        return {}
