"""Values go through the broker to the TypeScript library, and back."""

import dataclasses
import signal
import uuid
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from conftest import WAIT, Queue
from test_outbox import running
from test_values import Options, declare
from values import EDGES, json_values, sample

import laneway

TESTS = Path(__file__).parent

pytestmark = pytest.mark.skipif(
    not (TESTS / "../../typescript/dist/index.js").exists(), reason="the TypeScript library is not built"
)


@pytest.fixture(scope="module")
def values():
    return sample(json_values(), 100)


@pytest.fixture(scope="module")
def prefix(url):
    """What the names of the queues that TypeScript serves start with."""
    prefix = uuid.uuid4().hex
    with laneway.Client(url) as client:
        client.lane_queue(f"{prefix}-lane").create()
        for suffix in ("standard", "standard-back"):
            client.message_queue(f"{prefix}-{suffix}").create()
    with running(["node", TESTS / "echo.cjs", url, prefix], signal.SIGKILL):
        yield prefix


def is_same(sent, arrived):
    if isinstance(sent, list) and isinstance(arrived, list):
        return len(sent) == len(arrived) and all(map(is_same, sent, arrived))
    if isinstance(sent, dict) and isinstance(arrived, dict):
        return sent.keys() == arrived.keys() and all(is_same(sent[key], arrived[key]) for key in sent)
    if type(sent) is float and type(arrived) is int:
        # JavaScript writes a whole float as an integer, with only the digits that identify the float.
        return sent == float(arrived)
    return type(sent) is type(arrived) and sent == arrived


def differences(sent, arrived):
    return [(a, b) for a, b in zip(sent, arrived, strict=True) if not is_same(a, b)]


@pytest.mark.parametrize("kind", ["lane", "standard"])
def test_payloads_come_back_equal(client, prefix, values, kind):
    Queue(client, kind, f"{prefix}-{kind}", 3 if kind == "lane" else None).fill(enumerate(values))
    back = Queue(client, kind, f"{prefix}-{kind}-back", 3 if kind == "lane" else None).take(len(values))
    arrived = dict(message.data for message in back)
    assert differences(values, [arrived[at] for at in range(len(values))]) == []


def test_arguments_come_back_as_equal_results(client, prefix, values):
    echo = declare(client.message_queue(f"{prefix}-jobs"), Any)
    flow = client.workflow()
    flow.step("all", [echo.call(value) for value in values])
    started = flow.start()
    assert started.wait(WAIT)["state"] == "succeeded"
    assert differences(values, started.results("all")) == []


def test_kv_values_come_back_equal(client, prefix, values):
    kv, stored = client.kv(prefix), {str(at): value for at, value in enumerate([*EDGES, values])}
    with client.transaction() as transaction:
        for key, value in stored.items():
            transaction.kv_put(prefix, key, value, forever=True)
    client.message_queue(f"{prefix}-jobs").job(name="copy")(lambda job, keys: None).send([*stored]).result(
        WAIT
    )
    found = kv.get_many(f"{key}-back" for key in stored)
    assert differences(stored.values(), [found[f"{key}-back"].value for key in stored]) == []


@dataclasses.dataclass
class Order:
    id: uuid.UUID
    at: datetime
    total: Decimal
    signature: bytes
    counts: dict[int, int]
    options: Options


def test_annotated_values_come_back_with_their_types(client, prefix):
    at = datetime(2030, 1, 2, 3, 4, 5, 678901, timezone(timedelta(hours=2)))
    order = Order(uuid.UUID(int=1), at, Decimal("0.10"), b"\xff", {2: 2**64 + 1}, Options(dry_run=True))
    assert declare(client.message_queue(f"{prefix}-jobs"), Order).send(order).result(WAIT) == order
