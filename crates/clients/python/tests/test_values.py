"""A value arrives as it was sent, or its sender is told."""

import dataclasses
import enum
import json
import uuid
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from conftest import WAIT, Queue, working
from hypothesis import given
from hypothesis import strategies as st
from pydantic import AliasChoices, AliasGenerator, AliasPath, BaseModel, ConfigDict, Field
from typing_extensions import TypedDict
from values import EDGES, examples, json_values, sample, strictly

import laneway


def declare(queue, kind, name="echo"):
    def echo(job, value):
        return value

    echo.__annotations__ = {"value": kind, "return": kind}
    return queue.job(name=name)(echo)


def arrival(kind, value):
    """What a job with this annotation gets."""
    job = declare(laneway.Client("127.0.0.1:1").message_queue("q"), kind)
    return job._signature.decode(json.dumps(job.call(value).arguments))["value"]


def model(config=None, **fields):
    fields = {name: (bool, Field(False, **options)) for name, options in fields.items()}
    return pydantic.create_model("Options", __config__=ConfigDict(**config or {}), **fields)


ALIASED = [
    model(dry_run={"alias": "dryRun"}),
    model(dry_run={"serialization_alias": "dryRun"}),
    model(dry_run={"validation_alias": "dryRun"}),
    model(dry_run={"validation_alias": "in", "serialization_alias": "out"}),
    model(dry_run={"validation_alias": AliasChoices("dry", AliasPath("flags", 0))}),
    model(
        dry_run={"validation_alias": AliasPath("flags", 1, "dry")},
        b={"validation_alias": AliasPath("flags", 0)},
    ),
    model(dry_run={"validation_alias": AliasPath("dry_run", -1)}),
    model({"extra": "forbid"}, dry_run={"serialization_alias": "dryRun"}),
    model({"extra": "allow"}, dry_run={"serialization_alias": "dryRun"}),
    model({"alias_generator": AliasGenerator(serialization_alias=str.upper)}, dry_run={}),
    model({"alias_generator": AliasGenerator(validation_alias=str.upper)}, dry_run={}),
    model({"validate_by_alias": False, "validate_by_name": True}, dry_run={"alias": "dryRun"}),
]


@pytest.mark.parametrize("kind", ALIASED)
def test_a_field_arrives_whatever_its_aliases(kind):
    value = kind.model_construct(**dict.fromkeys(kind.model_fields, True))
    assert arrival(kind, value).model_dump() == value.model_dump()


class Options(BaseModel):
    kind: Literal["options"] = "options"
    dry_run: bool = Field(False, serialization_alias="dryRun")


class Other(BaseModel):
    kind: Literal["other"] = "other"
    is_test: bool = Field(False, serialization_alias="dryRun")


@pydantic.dataclasses.dataclass
class Flags:
    dry_run: bool = Field(False, serialization_alias="dryRun")


class Labels(TypedDict, total=False):
    dry_run: Annotated[bool, Field(serialization_alias="dryRun")]


class Plan(BaseModel):
    steps: list[Options | Other] = Field([], serialization_alias="allSteps")
    tagged: Annotated[Options | Other, Field(discriminator="kind")] | None = None
    named: dict[str, tuple[int, Options]] = {}
    flags: Flags | None = None
    labels: Labels = {}
    fallback: "Plan | None" = None


def test_aliases_work_at_any_depth_and_in_results(client, name):
    options, other = Options(dry_run=True), Other(is_test=True)
    inner = Plan(steps=[other, options], tagged=other, named={"a": (1, options)}, labels={"dry_run": True})
    plan, queue = Plan(fallback=inner, flags=Flags(dry_run=True)), client.message_queue(name)
    echo = declare(queue, list[Plan])
    with working(queue):
        handle = echo.send([plan])
        assert handle.result(WAIT) == [plan]
    # Programs in other languages still see the declared form.
    assert client.job(handle.id).result(0) == [plan.model_dump(mode="json", by_alias=True)]


def test_another_sender_may_use_the_validation_alias():
    kind = model(a={"validation_alias": "b"}, b={"validation_alias": "c"})
    assert arrival(kind, {"b": True}).model_dump() == {"a": True, "b": False}


class Doubled(BaseModel):
    n: Annotated[int, pydantic.AfterValidator(lambda n: n * 2)]


class Text(BaseModel):
    text: Any


@dataclasses.dataclass
class Note:
    text: str
    urgent: bool = False


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (str, b"hello"),
        (str | None, bytearray(b"hello")),
        (list[str], [b"hello"]),
        (set[str], {b"hello"}),
        (Note, Note(b"hello")),
        (Note, {"text": b"hello"}),
        (Text, Text(text=float("inf"))),
        (Any, {1: "a", "1": "b"}),
        (swapped := model(a={"validation_alias": "b"}, b={"validation_alias": "a"}), swapped(b=True)),
    ],
)
def test_an_argument_that_would_change_is_refused(kind, value):
    with pytest.raises(TypeError, match="invalid arguments for the job 'echo'"):
        arrival(kind, value)


class Login(BaseModel):
    password: str = Field("", exclude=True)


@dataclasses.dataclass
class SignedNote(Note):
    by: str = ""


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        (str, uuid.UUID(int=1), "value is sent as UUID, and arrives as str"),
        (Any, [date(2030, 1, 2)], "value[0] is sent as date"),
        (Any, {1: 2}, "a key of value is sent as int"),
        (Any, {1}, "arrives as a list"),
        (Any, b"hello", "base64"),
        (dict[str, int], {b"hello": 1}, "base64"),
        (Text, {"text": b"hello"}, "base64"),
        (Text, Text(text=b"hello"), "base64"),
        (bytes, "aGk=", "base64"),
        (float, 2**53 + 1, "rounded to a float"),
        (set[int], [1, 1], "loses 1 of its items"),
        (Note, {"text": "a", "urgnet": True}, "value has a key that Note does not read"),
        (Note, SignedNote("a", by="b"), "sent as SignedNote, and arrives as Note"),
        (Login, Login(password="a"), "value.password is excluded"),
        (Login, {"pasword": "a"}, "a key that Login does not read"),
        (Doubled, Doubled(n=1), "value.n is changed by a validator"),
    ],
)
def test_an_argument_that_loses_its_type_or_a_part_is_logged_once(client, caplog, kind, value, text):
    job = declare(client.message_queue("q"), kind)
    assert job.call(value) == job.call(value)
    [message] = caplog.messages
    assert text in message


class Product(BaseModel):
    model_config = ConfigDict(str_to_lower=True, str_strip_whitespace=True)
    price: float = 1.0
    currency: str = " EUR"
    since: date | None = None


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@pytest.mark.parametrize(
    "update", [{}, {"price": "9.5"}, {"currency": "USD "}, {"since": datetime(2030, 1, 2)}]
)
def test_a_field_that_was_never_validated_arrives_validated(caplog, update):
    sent = Product(currency="eur").model_copy(update=update) if update else Product()
    assert arrival(list[Product], [sent]) == [Product(**{"currency": "eur", **update})]
    [message] = caplog.messages
    assert "is changed by a validator" in message


def test_an_ordinary_model_is_not_walked_field_by_field(monkeypatch):
    monkeypatch.delattr("laneway._jobs.changes._parts")
    monkeypatch.delattr("laneway._jobs.aliases._Reader")
    assert arrival(Product, product := Product(currency="eur")) == product


def test_an_annotation_may_ask_for_a_richer_type(caplog):
    twice = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert arrival(datetime, twice).isoformat() == twice.isoformat()
    assert arrival(date, "2030-01-02") == date(2030, 1, 2)
    assert arrival(Note, {"text": "a"}) == Note("a")
    assert arrival(dict[int, float], {"1": 2}) == {1: 2.0}
    assert arrival(list[int], (1, 2)) == [1, 2]
    assert caplog.messages == []


def test_a_result_or_progress_that_changes_is_logged_and_its_job_succeeds(client, name, caplog):
    queue = client.message_queue(name)

    @queue.job
    def text(job) -> str:
        return b"hello"

    @queue.job
    def binary(job) -> bytes:
        return b"hello"

    report = queue.job(name="report")(lambda job: job.progress([b"hello"]))
    with working(queue):
        assert binary.send().result(WAIT) == b"hello"
        assert text.send().result(WAIT) == "aGVsbG8="
        report.send().result(WAIT)
    result, progress = (message for message in caplog.messages if "base64" in message)
    assert "the result" in result and "the progress[0]" in progress


def test_a_payloads_keys_do_not_change_silently(client, name, caplog):
    class Id(int):
        pass

    queue = client.lane_queue(name)
    for value in [{1: "a", "1": "b"}, [Note({None: 1, "null": 2})]]:
        with pytest.raises(ValueError, match="two keys with the same text"):
            queue.send(value)
    for value in [{"1": "a"}, {Id(1): "a"}, {Id(2): "a"}]:
        queue.send(value)
    assert caplog.messages == ["JSON has only text keys, so a dict's keys of type Id arrive as str"]


class Color(enum.Enum):
    RED = "red"


class Point(NamedTuple):
    x: float
    label: bytes


class Event(msgspec.Struct, rename="camel"):
    event_id: uuid.UUID
    at: datetime


ZONES = st.none() | st.integers(-1439, 1439).map(lambda minutes: timezone(timedelta(minutes=minutes)))
LEAVES = [
    *[(kind, st.from_type(kind)) for kind in (bool, int, str, bytes, date, timedelta, uuid.UUID, Color)],
    (float, st.floats(allow_nan=False, allow_infinity=False)),
    (Decimal, st.decimals(allow_nan=False)),
    (datetime, st.datetimes(timezones=ZONES)),
    (time, st.times(timezones=ZONES)),
    (Note, st.builds(Note, st.text(), st.booleans())),
    (Point, st.builds(Point, st.floats(0, 1), st.binary())),
    (Event, st.builds(Event, st.uuids(), st.datetimes())),
    (Options, st.builds(Options, dry_run=st.booleans())),
    (Any, json_values()),
]


def containers(inner):
    kind, values = inner
    return st.sampled_from(
        [
            (list[kind], st.lists(values, max_size=3)),
            (tuple[kind, ...], st.lists(values, max_size=3).map(tuple)),
            (dict[str, kind], st.dictionaries(st.text(), values, max_size=3)),
            (dict[int, kind], st.dictionaries(st.integers(), values, max_size=3)),
        ]
    )


# Each is an annotation, and a strategy for its values.
TYPES = st.recursive(st.sampled_from(LEAVES), lambda inner: inner.flatmap(containers), max_leaves=3)


@examples(200)
@given(st.data())
def test_arguments_and_results_of_the_annotated_type_arrive_equal(data):
    kind, values = data.draw(TYPES)
    value = data.draw(values)
    assert arrival(kind, value) == value
    signature = declare(laneway.Client("127.0.0.1:1").message_queue("q"), kind)._signature
    assert signature.result(json.loads(signature.encode_result(value))) == value


@examples(20)
@given(st.data())
def test_an_argument_of_another_type_is_refused_logged_or_read_from_its_json(caplog, data):
    for _, values in LEAVES:
        value = data.draw(values)
        for kind in (str, float, bytes, Any):
            caplog.clear()
            try:
                arrived = arrival(kind, value)
            except TypeError:
                continue
            assert arrived == value or caplog.messages


@pytest.mark.parametrize("route", ["lane", "standard", "kv", "timer", "job"])
def test_json_values_arrive_equal_through_the_broker(client, name, route):
    values = sample(json_values(), 100)
    if route == "kv":
        with client.transaction() as transaction:
            transaction.kv_put(name, "all", values, forever=True)
        written = [client.kv(name).put(str(at), value, forever=True).value for at, value in enumerate(EDGES)]
        read = [client.kv(name).get(str(at)).value for at in range(len(EDGES))]
        assert strictly(written) == strictly(read) == strictly(EDGES)
        arrived = client.kv(name).get("all").value
    elif route == "timer":
        client.timers(name).schedule("k", values, delay=0)
        [arrived] = [message.data for message in Queue(client, "lane", name).take(1)]
    elif route == "job":
        echo = declare(queue := client.message_queue(name), Any)
        with working(queue):
            arrived = echo.send(values).result(WAIT)
    else:
        queue = Queue(client, route, name, attempts=None if route == "standard" else 3)
        sent = [queue.submit(value) for value in values]
        by_id = {message.id: message.data for message in queue.take(len(values))}
        arrived = [by_id[each.result().id] for each in sent]
    assert strictly(arrived) == strictly(values)
