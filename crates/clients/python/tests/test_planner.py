"""The cases that all three libraries share."""

import json
from pathlib import Path

import pytest

from laneway import _worker
from laneway._worker import planner, prefetch, settler
from laneway._worker.planner import Load, Planner, Request

FILE = json.loads((Path(__file__).parents[2] / "planner-cases.json").read_text())


def parse(text):
    kind, *numbers = text.split()
    names = "size", "node" if kind == "poll" else "prefetch"
    return Request(kind, **dict(zip(names, map(int, numbers), strict=False)))


def apply(event, plan, sizes):
    match event["event"]:
        case "response":
            plan.on_response(
                event["asked"], count := event["messages"], event["at"] / 1000, event["mayPrefetchJobs"]
            )
            if count:
                sizes.on_round_trip(event["ms"] / 1000)
                sizes.on_received(
                    event["bytes"] / count, event["ordered"], event["mayPrefetch"], event["onePerGroup"]
                )
        case "failed":
            plan.on_failure(event["code"], event["at"] / 1000)
        case "handled":
            sizes.on_handled(event["ms"] / 1000)
        case "stalled":
            sizes.on_stall()
        case "concurrency":
            sizes.concurrency = event["to"]
        case other:
            raise AssertionError(other)


@pytest.mark.parametrize("case", FILE["cases"] + FILE["jobCases"], ids=lambda case: case["name"])
def test_case(case):
    case = FILE["defaults"]["case"] | case
    sizes = prefetch.Prefetch(case["concurrency"], case["receiveMax"], case["prefetch"], case["batchSize"])
    plan = Planner(sizes)
    for event in (FILE["defaults"]["event"] | each for each in case["events"]):
        for _ in range(event["times"]):
            apply(event, plan, sizes)
    outcomes = iter(case["outcomes"])
    load = Load(
        case["messages"],
        case["runs"],
        list(map(parse, case["open"])),
        next(outcomes, None),
        case["mayReceive"],
    )
    while request := plan.next(load, case["now"] / 1000):
        load.open.append(request)
        if request.settles:
            load = load._replace(outcomes=next(outcomes, None))
    expected = case["expect"]["python"] if isinstance(case["expect"], dict) else case["expect"]
    assert load.open[len(case["open"]) :] == list(map(parse, expected))


def test_the_file_has_the_librarys_constants():
    ours = {
        "heldMax": prefetch.HELD_MAX,
        "orderedHorizonMs": prefetch.ORDERED_HORIZON_SECONDS * 1000,
        "longPollMs": _worker._POLL_SECONDS * 1000,
        "spreadSettlesMax": planner.SPREAD_SETTLES_MAX,
        "resultBytesMax": settler.RESULTS_BYTES_MAX,
    }
    assert ours == {name: FILE["parameters"][name]["python"] for name in ours}
