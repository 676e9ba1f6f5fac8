"""Compares the manual's tables of options and flags with the library."""

import argparse
import inspect
import re
from pathlib import Path

import pytest

from laneway import AsyncClient, AsyncLaneQueue, AsyncWorker, Client
from laneway._async import LaneQueueSettings, MessageQueueSettings
from laneway._command import main as command
from laneway._jobs.functions import JobOptions
from laneway._kv import AsyncKv, IncrOptions, PutOptions
from laneway._locks import AsyncLock
from laneway._schedules import AsyncSchedule
from laneway._send import LaneSendOptions, MessageSendOptions
from laneway._timers import AsyncTimers
from laneway._topics import AsyncTopic
from laneway._worker import WorkerOptions
from laneway._workflows import Plan, WorkflowOptions

PAGE = Path(__file__).parents[4] / "docs/reference/options.md"
SOURCES = {
    "Client options": [Client.__init__, AsyncClient.__init__],
    "Send options": [LaneSendOptions, MessageSendOptions],
    "Job options": [JobOptions],
    "Worker options": [WorkerOptions, AsyncWorker.__init__, AsyncLaneQueue.batch_worker],
    "Workflow options": [WorkflowOptions, Plan.step],
    "Lock options": [AsyncClient.lock, AsyncLock.acquire],
    "Message queue options": [MessageQueueSettings],
    "Lane queue options": [LaneQueueSettings],
}
OTHER_CALLS = [
    [AsyncSchedule.put],
    [AsyncTopic.publish],
    [AsyncTopic.subscribe],
    [PutOptions, IncrOptions],
    [AsyncTimers.schedule],
    [AsyncKv.list, AsyncTimers.list],
]


def rows(heading):
    """The cells of each row that starts with a name, without backticks."""
    section = PAGE.read_text("utf-8").split(f"# {heading}\n")[1].split("\n#")[0]
    return [line.replace("`", "").split(" | ") for line in re.findall(r"^\| (`.*) \|$", section, re.M)]


def options(sources):
    """Each name with its default, or with None if no signature shows one."""
    for source in sources:
        if isinstance(source, type):
            yield from dict.fromkeys(source.__annotations__).items()
            continue
        for name, each in inspect.signature(source).parameters.items():
            if each.kind == each.KEYWORD_ONLY or name == "urls":
                yield name, None if each.default is each.empty else each.default


@pytest.mark.parametrize("heading", SOURCES)
def test_the_table_has_each_option_with_its_default(heading):
    listed = {row[0]: row[3] for row in rows(heading)}
    assert listed.keys() == dict(options(SOURCES[heading])).keys()
    for name, default in options(SOURCES[heading]):
        if default not in (None, ()):
            assert type(default)(listed[name].removesuffix(" s")) == default, name


def test_the_table_has_the_options_of_other_calls():
    listed = [set(row[0].split(", ")) for row in rows("Options of other calls")]
    assert listed == [set(dict(options(sources))) for sources in OTHER_CALLS]


def test_the_table_has_each_flag_of_the_worker_command():
    parser = argparse.ArgumentParser()
    command.add_flags(parser)
    args = parser.parse_args([])
    defaults = vars(args) | {"concurrency": command._options(args)["concurrency"]}
    listed = {
        flag.split()[0]: int(default) if default.isdigit() else None
        for flag, default, effect in rows("Worker command flags")
        if "only in TypeScript" not in effect
    }
    assert listed == {"--" + name.replace("_", "-"): value or None for name, value in defaults.items()}
