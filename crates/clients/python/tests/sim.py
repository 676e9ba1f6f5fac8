"""Runs the real worker under a supervisor on a virtual clock, and checks the rules of docs/workers.md."""

import asyncio
import json
import math
import random
import sys
import time
from contextlib import closing, nullcontext, suppress
from dataclasses import dataclass, field

import pytest
from sim_broker import Broker, limit, refusal, text_of
from test_waits import SkippingLoop

import laneway
from laneway import _transport
from laneway._command import exit as _exit

LEASE = 30
OUTAGE = 40
# Every attempt of these fails.
BAD = ("fail", "give up", "crash")
# The first one of these does.
FLAKY = ("raise", "retry after", "hang", "memo")


@dataclass(eq=False)
class Process:
    workers: list = field(default_factory=list)
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    is_stopping: bool = False
    # A job has killed it that was not a suspect yet.
    was_surprised: bool = False
    # Or a suspect that had waited for its neighbours as long as it may.
    was_impatient: bool = False
    has_crashed: bool = False
    # It has stopped while the broker refused outcomes.
    was_refused: bool = False


class Simulation:
    """`events` are times with the names of methods. `faults` are what may happen to a request."""

    def __init__(self, records, events=(), faults=(), seed=0, is_embedded=False, **options):
        self.is_embedded = is_embedded
        # The worker then takes the handlers for threads, which cannot run on a virtual clock.
        self.has_threads = False
        self.records, self.events, self.faults = records, events, faults
        self.options, self.random = {"concurrency": 8, **options}, random.Random(seed)
        self.loop = SkippingLoop()
        self.loop.set_exception_handler(lambda _, context: self.violations.append(context))
        self.broker = Broker(records, self.loop.time, self.on_end)
        self.blocked_at = -math.inf
        self.violations, self.has_deployed = [], False
        self.down_until = self.cut_until = self.low_until = self.disturbed_until = self.fault_at = -math.inf

    def run(self):
        with pytest.MonkeyPatch.context() as patch, closing(self.loop):
            for name, module in list(sys.modules.items()):
                if name.startswith("laneway._") and vars(module).get("monotonic") is time.monotonic:
                    patch.setattr(module, "monotonic", self.loop.time)
            patch.setattr(random, "uniform", self.random.uniform)
            # Another test may have set up Django, whose threads run on the real clock.
            patch.setattr("laneway.django._connections.async_connections", nullcontext)
            patch.setattr(_transport.Transport, "request", self.request)
            if self.has_threads:
                patch.setattr(
                    "laneway._worker.Dispatcher._launch", lambda self, message: self._start(message)
                )
            self.loop.run_until_complete(self.main())
        for record in self.records:
            self.check_history(record)
        assert not self.violations, self.violations[:3]
        return self

    def check(self, rule, holds, subject):
        if not holds:
            self.violations.append(f"rule {rule} at {self.loop.now:.2f} s: {subject}")

    async def main(self):
        for at, event in self.events:
            self.loop.call_at(at, getattr(self, event))
        supervisor = asyncio.create_task(self.supervise())
        while self.loop.now < 3000 and any(each.state in ("ready", "running") for each in self.records):
            await asyncio.sleep(1)
            self.broker.expire()
        self.process.ended.set()
        supervisor.cancel()
        with suppress(asyncio.CancelledError):
            await supervisor

    async def supervise(self):
        ours = asyncio.all_tasks()
        while True:
            process = self.process = Process()
            serving = asyncio.create_task(self.serve(process))
            try:
                await process.ended.wait()
            finally:
                for worker in process.workers:
                    worker.stop()
                while tasks := asyncio.all_tasks() - ours:
                    for task in tasks:
                        task.cancel()
                    await asyncio.sleep(0)
            assert serving.cancelled() or not serving.result()
            await asyncio.sleep(1)

    async def serve(self, process):
        client = laneway.AsyncClient("127.0.0.1:1")
        queue = client.message_queue("jobs")
        queue.job(name="work")(self.handle)
        queue.job(name="once", max_attempts=1)(self.handle)
        queue.job(name="retry", timeout=2)(self.handle)
        queue.job(name="wait", timeout=2, on_timeout="wait")(self.handle)
        if self.has_deployed:
            queue.job(name="new")(self.handle)
        process.workers.append(queue.job_worker(**self.options))
        if any(each.queue == "rows" for each in self.records):
            process.workers.append(client.message_queue("rows").batch_worker(self.store, size=8))
        if not self.is_embedded:
            _exit.release_together(process.workers)
        try:
            await asyncio.gather(*(each.run() for each in process.workers))
            process.was_refused = self.loop.now < max(self.down_until, self.low_until) + 2
        finally:
            process.ended.set()

    def deploy(self):
        self.has_deployed = self.process.is_stopping = True
        for worker in self.process.workers:
            worker.stop()

    def kill(self, is_surprise=True):
        self.process.has_crashed, self.process.was_surprised = True, is_surprise
        self.process.ended.set()

    def cancel(self):
        if running := self.broker.in_flight():
            self.broker.end(self.random.choice(running), "cancelled", "cancelled")

    def resize(self):
        for worker in self.process.workers[:1]:
            worker.set_concurrency(self.random.choice([1, 3, 16]))

    def stall(self):
        """The application blocks the loop."""
        self.loop.now += LEASE / 2 + 1 if self.disturbed_until < 0 else 2
        self.disturbed_until = self.blocked_at = self.loop.now

    def outage(self):
        """Lease time stops without a quorum."""
        self.down_until = self.disturbed_until = self.loop.now + OUTAGE
        for each in self.broker.in_flight():
            each.record.due += OUTAGE

    def cut_off(self):
        self.cut_until = self.down_until = self.disturbed_until = self.loop.now + OUTAGE

    def low_disk(self):
        self.broker.has_low_disk = True
        self.low_until = self.loop.now + 60
        self.loop.call_later(60, setattr, self.broker, "has_low_disk", False)

    async def request(self, method, path, body=None, *, headers=None, seconds=None, **_):
        process, deadline = self.process, self.loop.now + (seconds or 10)
        body, fault = json.loads(body or "{}"), None

        def is_open():
            return not process.ended.is_set() and self.down_until <= self.loop.now <= deadline

        # Faults in a row would amount to being cut off, and a worker that stops may have only one more try.
        if process.is_stopping:
            self.fault_at = max(self.fault_at, self.down_until + 2)
        if self.faults and self.loop.now >= self.fault_at and self.random.random() < 0.3:
            fault = self.random.choice(self.faults)
            self.fault_at = self.loop.now + (8 if fault == "late" else 1)
        await asyncio.sleep(self.random.uniform(0.001, 0.005))
        outcomes = body.get("receipts") or body.get("ack") or body.get("results", [])
        if fault in (429, 503, 507) or (fault == 413 and len(outcomes) > 1):
            raise refusal(429 if method == "GET" else fault)
        if not is_open():
            raise refusal(503)
        if path == "/health":
            return '{"featureLevel": 9}'
        response = await self.broker.respond(path, body, headers, is_open)
        await asyncio.sleep(2.5 if fault == "late" else self.random.uniform(0.001, 0.005))
        if fault == "lost" or self.loop.now > deadline or process.ended.is_set():
            raise laneway.UnavailableError("no response", "timeout", None, True)
        for message in response.get("messages", []):
            self.delivery(message["attributes"]).process = process
            self.delivery(message["attributes"]).arrived = self.loop.now
        return response

    def delivery(self, attributes):
        return self.broker.deliveries[int(attributes["delivery"])]

    async def store(self, messages):
        for message in messages:
            self.check(3, message.data == {"row": {"price": 5}}, message.data)
            message.data["row"]["price"] *= 100
        if any(self.delivery(each.attributes).record.act in BAD for each in messages):
            raise laneway.DeadLetter("bad row")

    async def handle(self, job, row):
        delivery = self.delivery(job.attributes)
        if delivery.process.ended.is_set():
            return None
        self.check(3, row == {"price": 5}, row)
        self.check(5, not delivery.job and not delivery.is_unconfirmed, delivery)
        if delivery.leased > self.blocked_at + 3:
            # Only a prefetched job waits for a handler, and not for long.
            is_exposed = delivery.record.expiries >= 2 or job.attempt >= limit(delivery.record)
            wait = math.inf if is_exposed or delivery.record.group else 0.101 if delivery.has_hint else 0
            self.check(4, self.loop.now - delivery.arrived <= wait, delivery)
        row["price"] *= 100
        delivery.job, delivery.started = job, self.loop.now
        try:
            delivery.returned = await self.act(delivery.record, job, delivery.process)
            return delivery.returned
        finally:
            delivery.finished = self.loop.now

    async def act(self, record, job, process):
        is_first = len(runs(record)) == 1
        if record.child:
            record.child.due = min(record.child.due, self.loop.now + record.seconds)
            while record.child.state != "succeeded":  # noqa: ASYNC110
                await asyncio.sleep(0.5)
            return None
        if record.act == "block":
            return await self.block(record.seconds)
        if record.act in ("await, block", "block in a task"):
            # They wake together.
            await asyncio.sleep(1 - self.loop.now % 1)
            blocking = self.block(record.seconds)
            return await (blocking if record.act == "await, block" else asyncio.create_task(blocking))
        if record.act in ("thread", "sleep") or (record.act == "hang" and is_first):
            end = self.loop.now + record.seconds
            while self.loop.now < end - 1e-6 and not process.ended.is_set():
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(end - self.loop.now)
        elif record.act != "hang":
            await asyncio.sleep(record.seconds)
        match record.act:
            case "crash":
                self.kill(record.expiries < 2)
                delivery = self.delivery(job.attributes)
                process.was_impatient = delivery.started - delivery.leased >= isolation(record)
            case "fail":
                raise ValueError("always")
            case "give up":
                raise laneway.DeadLetter("never")
            case "raise" if is_first:
                raise ValueError("once")
            case "retry after" if is_first:
                raise laneway.RetryAfter(9) from ValueError("busy")
            case "postpone" if is_first:
                raise laneway.Postpone(2)
            case "sleep" if not job.sleeps:
                raise laneway.Sleep(5)
            case "memo":
                await self.memoize(record, job, is_first)
            case "wait":
                await self.wait(record, job)
            case "progress":
                job.progress(50)
                await asyncio.sleep(0.1)
                job.progress(100)
        return record.id % 2 or None

    async def memoize(self, record, job, fails):
        delivery = self.delivery(job.attributes)

        async def call(key):
            self.check("of memos", all(each["key"] != key for each in record.memos) or delivery.end, delivery)
            await job.emit(key)
            await asyncio.sleep(record.seconds / 4)
            await job.emit(key.upper())
            return key

        for key in "abc":
            self.check("of memos", await job.memo(key, call, key) == key, delivery)
            await job.emit(".")
            delivery.emitted += f"{key}{key.upper()}."
            if fails and key == "b":
                raise ValueError("once")

    async def wait(self, record, job):
        """Two waits run beside a call, and the handler catches their suspension."""
        delivery = self.delivery(job.attributes)

        async def call():
            self.check("of memos", not record.memos or delivery.end, delivery)
            await asyncio.sleep(record.seconds)

        waits = (job.wait_for(key, seconds, default=None) for key, seconds in (("a", 3), ("b", 7)))
        with suppress(laneway.Suspended):
            await asyncio.gather(*waits, job.memo("call", call))

    async def block(self, seconds):
        self.loop.now += seconds
        self.blocked_at = self.loop.now
        self.disturbed_until = max(self.disturbed_until, self.loop.now)

    def on_end(self, delivery):
        record, process, now = delivery.record, delivery.process, self.loop.now
        is_cut_off = now < self.cut_until + LEASE or (process and process.was_refused)
        # The worker renews no lease that it gave up in an outage, so a handler that blocks can outlast it.
        if delivery.job and delivery.job.cancelled:
            is_cut_off = is_cut_off or delivery.leased < self.down_until < self.blocked_at
        if delivery.end == "expired" and process and record.act != "block in a task":
            is_left = self.is_embedded and process.is_stopping
            self.check(1, process.has_crashed or is_cut_off or is_left, delivery)
            delivery.is_excused = process.was_surprised or process.was_impatient or is_cut_off
        if delivery.end in ("ack", "nack") and delivery.job and not delivery.job.cancelled:
            self.check("of output", text_of(delivery) == delivery.emitted, delivery)
        # An outcome waits for its job's output, and so for a disk with room.
        is_held = record.act in ("memo", "wait") and now < self.low_until + 8
        if (
            not is_held
            and delivery.end in ("ack", "nack")
            and (delivery.finished or -math.inf) > self.disturbed_until
        ):
            self.check(2, now - delivery.finished < 8, delivery)
        if record.state == "dead" and record.act not in BAD:
            is_own = record.act in FLAKY or (record.name == "new" and len(record.deliveries) >= 10)
            # Rule 5 forbids a second start.
            is_interrupted = limit(record) == 1 and runs(record) and runs(record)[-1].job.cancelled
            # A limit that only the worker knows takes effect with a later delivery.
            is_lost = any(each.is_excused for each in record.deliveries[0 if record.name == "once" else -1 :])
            self.check(
                4, is_own or is_lost or (is_interrupted and self.had("deploy", "outage", "cut_off")), delivery
            )
        if delivery.job and delivery.finished is None and delivery.end != "cancelled":
            if record.group or record.unique:
                # The worker's clock of a lease starts when the response to its poll arrives.
                self.loop.call_later(2.1 if delivery.end == "expired" else 0, self.check_told, delivery)
            waits = record.name == "wait" or record.group or record.unique
            self.check(6, not waits or delivery.end != "nack" or process.is_stopping, delivery)

    def check_told(self, delivery):
        self.check(6, delivery.finished or delivery.job.cancelled, delivery)

    def had(self, *names):
        return any(name in names and at <= self.loop.now for at, name in self.events)

    def check_history(self, record):
        self.check(7, record.state not in ("ready", "running"), record)
        self.check(1, record.state != "succeeded" or record.act not in BAD, record)
        if record.state == "succeeded" and record.queue == "jobs":
            self.check(1, record.deliveries[-1].finished is not None, record)
            self.check(1, record.result == record.deliveries[-1].returned, record)
            if record.act == "wait":
                has_waited = (
                    max(record.deadlines.values(), default=math.inf) <= record.deliveries[-1].finished
                )
                self.check("of waits", has_waited and len(record.deadlines) == 2 and record.memos, record)
            self.check(1, record.act != "progress" or record.progress == 100, record)
        free = ("sleep", "release") if limit(record) > 1 else ("sleep",)
        starts = sum(each.end not in free for each in runs(record)) - (record.act == "postpone")
        self.check(5, starts <= limit(record), record)


def runs(record):
    return [each for each in record.deliveries if each.job]


def isolation(record):
    return 60 if record.attempts >= limit(record) else {2: 1, 3: 1}.get(record.expiries, 60)
