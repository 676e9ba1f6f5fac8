"""The jobs and workflows of the test mode, as plain state."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timezone
from typing import Any

from ._transport import new_id

UNFINISHED = ("waiting", "ready", "running")


def now() -> str:
    return datetime.now(timezone.utc).isoformat()


@dataclass(eq=False)
class SentMessage:
    """A job or plain message that a test has sent."""

    queue: str
    """The name of the queue or topic."""
    name: str | None
    """The job's name, or `None` for a plain message."""
    data: Any
    """The payload as a JSON value, which for a job is a dict of its arguments."""
    lane: str | None = None
    """In a message queue, the group."""
    attributes: Mapping[str, str] = field(default_factory=dict)
    options: Mapping[str, Any] = field(default_factory=dict)
    """The send's other fields in the HTTP API, such as `delay` or `maxAttempts`."""
    id: str = field(default_factory=new_id)
    state: str = "ready"
    attempts: int = 0
    result: Any = None
    """As a JSON value."""
    error: BaseException | None = None
    """What its last failed attempt raised."""


@dataclass(eq=False)
class Job:
    sent: SentMessage
    body: str
    workflow: Workflow | None = None
    step: str | None = None
    progress: Any = None
    log: list[dict[str, Any]] = field(default_factory=list)
    # As the worker has sent them.
    output: list[dict[str, Any]] = field(default_factory=list)
    memos: list[dict[str, Any]] = field(default_factory=list)
    events: list[dict[str, Any]] = field(default_factory=list)
    # What followers show, and how much of it this run has emitted again.
    shown: list[Any] = field(default_factory=list)
    matched: int = 0
    # By key and kind.
    outcomes: dict[tuple[str, str], dict[str, Any]] = field(default_factory=dict)
    waits: list[dict[str, Any]] = field(default_factory=list)
    parent: Job | None = None
    # By key, with `None` for those that are still to be sent.
    children: dict[str, list[Job | None]] = field(default_factory=dict)
    # The attempt of its latest run.
    last_attempt: int = 0
    sleeps: int = 0
    is_asleep: bool = False
    signal: Any = None
    has_unseen_wake: bool = False
    error: str | None = None
    sent_at: str = field(default_factory=now)
    started_at: str | None = None
    ended_at: str | None = None

    def end(self, state: str) -> None:
        if state == "succeeded":
            self.drop_unmatched()
        self.sent.state, self.ended_at = state, now()
        self.is_asleep = False
        status = self.status()
        self.add_event("end", **{name: status[name] for name in ("state", "result", "error", "reason")})

    def add_event(self, kind: str, **fields: object) -> None:
        self.events.append({"id": str(len(self.events) + 1), "kind": kind, **fields})

    def append(self, item: dict[str, Any]) -> None:
        self.memos += item.get("memos", [])
        for entry in item.get("output", []):
            self.output.append(entry)
            if "reset" in entry:
                self._restart()
            if "value" in entry:
                self._show(entry["value"])
            for start, end in entry.get("repeat", []):
                for earlier in self.output[start:end]:
                    self._show(earlier["value"], repeated=True)

    def begin_run(self) -> None:
        self.matched = 0
        if self.last_attempt == self.sent.attempts:
            self.add_event("resume", attempt=self.sent.attempts, at=self.started_at)
        else:
            self._restart()
        self.last_attempt = self.sent.attempts

    def _restart(self) -> None:
        self.shown, self.matched = [], 0
        self.add_event("start", attempt=self.sent.attempts, at=self.started_at)

    def _show(self, value: object, **fields: object) -> None:
        """Leaves out what an earlier run of this attempt has emitted in the same place."""
        if self.shown[self.matched : self.matched + 1] != [value]:
            self.drop_unmatched()
            self.shown.append(value)
            self.add_event("output", value=value, **fields)
        self.matched += 1

    def drop_unmatched(self) -> None:
        if self.matched < len(self.shown):
            kept = self.shown[: self.matched]
            self._restart()
            for value in kept:
                self._show(value)

    def has_ended(self, key: str) -> bool:
        """Whether all children with this key have."""
        return all(each and each.sent.state not in UNFINISHED for each in reversed(self.children[key]))

    def has_outcome(self) -> bool:
        """Whether one of its waits has."""
        return any(
            self.has_ended(each["key"])
            if each["kind"] == "children"
            else (each["key"], each["kind"]) in self.outcomes
            for each in self.waits
        )

    def context(self) -> dict[str, Any]:
        """What a delivery says of it."""
        return self._shared() | {"outputs": len(self.output), "memos": len(self.memos)}

    def _shared(self) -> dict[str, Any]:
        return {
            "id": self.sent.id,
            "workflow": self.workflow and self.workflow.id,
            "step": self.step,
            "progress": self.progress,
            "sleeps": self.sleeps,
            "signal": self.signal,
            "maxAttempts": self.sent.options.get("maxAttempts"),
        }

    def status(self) -> dict[str, Any]:
        sent = self.sent
        return self._shared() | {
            "messageId": sent.id,
            "queue": sent.queue,
            "name": sent.name,
            "arguments": self.body,
            "state": sent.state,
            "sleeping": self.is_asleep,
            **({"waits": self.waits} if self.is_asleep and self.waits else {}),
            "attempts": sent.attempts,
            "result": sent.result,
            "error": self.error,
            "reason": "deadLettered" if sent.state == "failed" else None,
            "sentAt": self.sent_at,
            "startedAt": self.started_at,
            "endedAt": self.ended_at,
            **({"log": {"lines": list(self.log), "dropped": 0}} if self.log else {}),
        }


@dataclass(eq=False)
class Step:
    name: str
    after: list[str]
    when: str
    state: str = "waiting"
    # By key.
    jobs: dict[str, Job] = field(default_factory=dict)


@dataclass(eq=False)
class Workflow:
    key: str | None
    parks: bool
    steps: dict[str, Step]
    group: str | None
    id: str = field(default_factory=new_id)
    state: str = "running"

    def advance(self) -> list[Job]:
        """Starts, skips and ends the steps that are due. Returns the jobs that have become ready."""
        ready: list[Job] = []
        # A step may be listed before one that it waits for.
        while self.state in ("running", "parked") and any(
            [self._move(step, ready) for step in self.steps.values()]
        ):
            pass
        states = {step.state for step in self.steps.values()}
        if self.state == "running" and not states & {"waiting", "running"}:
            self.state = "failed" if "failed" in states else "succeeded"
        return ready

    def _move(self, step: Step, ready: list[Job]) -> bool:
        """Returns whether the step's state has changed."""
        before, jobs = step.state, step.jobs.values()
        earlier = {self.steps[name].state for name in step.after}
        if step.state == "waiting" and not earlier & {"waiting", "running"}:
            runs = {"succeeded": earlier <= {"succeeded"}, "failed": "failed" in earlier, "ended": True}
            step.state = "running" if runs[step.when] else "skipped"
            for job in (job for job in jobs if job.sent.state == "waiting"):
                if step.state == "running":
                    job.sent.state = "ready"
                    ready.append(job)
                else:
                    job.end("skipped")
        elif step.state == "running" and not any(job.sent.state in UNFINISHED for job in reversed(jobs)):
            states = {job.sent.state for job in jobs}
            if self.parks and "failed" in states:
                self.state = "parked"
            else:
                step.state = "succeeded" if states <= {"succeeded"} else "failed"
        return step.state != before

    def cancel(self) -> None:
        self.state = "cancelled"
        for job in (job for step in self.steps.values() for job in step.jobs.values()):
            if job.sent.state in UNFINISHED:
                job.end("cancelled")

    def status(self) -> dict[str, Any]:
        steps = [
            {"name": step.name, "after": step.after, "when": step.when, "state": step.state}
            for step in self.steps.values()
        ]
        tenant = {"groupId": self.group} if self.group else {}
        return {"id": self.id, "key": self.key, "state": self.state, "steps": steps} | tenant
