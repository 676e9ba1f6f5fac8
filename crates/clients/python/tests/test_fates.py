"""The cases of an attempt's fate that all three libraries share."""

import asyncio
import json
import logging
from pathlib import Path

import pytest

import laneway
from laneway._jobs.functions import unknown_job
from laneway._worker.attempt import Attempt
from laneway._worker.outcomes import decide

FILE = json.loads((Path(__file__).parents[2] / "fate-cases.json").read_text())

ENDINGS = {
    "returned": None,
    "error": ValueError("boom"),
    "retryAfter": laneway.RetryAfter(5),
    "deadLetter": laneway.DeadLetter("boom"),
    "postpone": laneway.Postpone(5),
    "sleep": laneway.Sleep(5),
    "timedOut": TimeoutError("the handler timed out after 1 s"),
    "unknownJob": unknown_job("new"),
    "cancelled": asyncio.CancelledError(),
}
INTERRUPTIONS = {"shutdown": "interrupted by shutdown", "unrenewed": "the worker lost its lease"}
LEVELS = {None: 0, "warning": logging.WARNING, "error": logging.ERROR}


def attempt_in(case):
    attempt = Attempt(case["attempt"])
    if case["kind"] == "job":
        attempt.record = {"id": "1", "maxAttempts": case["sentLimit"]}
        attempt.record |= {name: case[name] for name in ("unstarted", "hasBackoff", "keepsRetrying")}
        attempt.started = 1
        attempt.apply_queue_limit(case["queueLimit"])
        if case["ended"] != "unknownJob":
            attempt.apply_declared_limit(case["declaredLimit"])
    attempt.interruption = INTERRUPTIONS.get(case["interrupted"])
    attempt.confirm_start = print if case["awaitsStart"] else None
    attempt.is_in_transaction = case["committed"]
    return attempt


@pytest.mark.parametrize(
    "case",
    [each for each in FILE["cases"] if each.get("python", {}) is not None],
    ids=lambda case: case["name"],
)
def test_case(case):
    case = FILE["defaults"] | case
    expected = case["expect"] | case.get("python", {})
    # The dispatcher counts no interruption that follows a timeout.
    is_interrupted = bool(case["interrupted"]) and case["ended"] != "timedOut"
    backoff = case["workerBackoffMs"] and case["workerBackoffMs"] / 1000
    fate = decide(attempt_in(case), ENDINGS[case["ended"]], backoff, is_interrupted)
    assert fate.verb == expected["verb"]
    assert (fate.delay and fate.delay * 1000) == expected.get("delayMs")
    assert fate.level == LEVELS[expected.get("level")]
    assert (expected.get("error") or "") in (fate.error or "")
