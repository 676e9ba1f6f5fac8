"""A job's error is never encrypted, so the library's own errors and warnings quote none of its values."""

import dataclasses
import enum
import json
import traceback
import warnings
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest
from conftest import WAIT, wait_until, working
from pydantic import BaseModel, ConfigDict, Field
from pydantic_core import PydanticCustomError
from test_values import Note, Text, declare

import laneway

SECRET = "hunter2"


class Color(enum.Enum):
    RED = "red"


class Strict(msgspec.Struct, forbid_unknown_fields=True, tag=True):
    count: int = 0


@dataclasses.dataclass
class Pin:
    digits: str

    def __post_init__(self):
        int(self.digits)


class Cat(BaseModel):
    kind: Literal["cat"]


class Dog(BaseModel):
    kind: Literal["dog"]


def refuse(value):
    raise PydanticCustomError("refused", f"not {value}")


class Card(BaseModel):
    model_config = ConfigDict(extra="forbid")
    number: int = Field(0, alias="cardNumber")
    limits: dict[str, list[int]] = {}
    pin: Annotated[str, pydantic.AfterValidator(int)] = ""
    owner: Annotated[str, pydantic.AfterValidator(refuse)] = ""
    pet: Annotated[Cat | Dog, Field(discriminator="kind")] | None = None


MISMATCHES = [
    (int, SECRET, "Expected `int`, got `str`"),
    (Color, SECRET, "Invalid enum value for `test_private_values.Color`"),
    (list[Literal["a"]], [SECRET], "Literal['a']]` - at `$[0]`"),
    (dict[Color, int], {SECRET: 1}, "at `key` in `$`"),
    (Strict, {SECRET: 1}, "unknown field"),
    (Strict, {"type": SECRET}, "Strict` - at `$.type`"),
    (list[Pin], [{"digits": SECRET}], "A validator raised ValueError for `list[test_private_values.Pin]`"),
    (Card, {"cardNumber": SECRET}, "Card.cardNumber: Input should be a valid integer"),
    (Card, {"limits": {SECRET: [SECRET]}}, "Card.limits[...][0]: Input should be a valid integer"),
    (Card, {SECRET: 1}, "Card[...]: Extra inputs"),
    (Card, {"pin": SECRET}, "Card.pin: value_error"),
    (Card, {"owner": SECRET}, "Card.owner: refused"),
    (list[Card], [{"pet": {"kind": SECRET}}], "Card.pet: union_tag_invalid - at `$[0]`"),
]


def refusal(call, *args):
    """The whole traceback, as a worker would store it."""
    with pytest.raises((TypeError, laneway.DeadLetter)) as caught:
        call(*args)
    text = "".join(traceback.format_exception(caught.value))
    assert SECRET not in text
    return text


@pytest.mark.parametrize(("kind", "value", "text"), MISMATCHES)
def test_a_mismatch_names_the_field_and_the_type(client, kind, value, text, caplog):
    job = declare(client.message_queue("q"), kind)

    def fetch():
        return value

    fetch.__annotations__ = {"return": kind}
    assert text in refusal(job.call, value)
    assert text in refusal(job._signature.decode, json.dumps({"value": value}))
    assert text in refusal(job._signature.result, value)
    assert laneway.Job().memo("key", fetch) == value
    assert text in caplog.text and SECRET not in caplog.text


def test_the_broker_gets_no_value_with_a_failure(proxy, proxied, client, name, caplog):
    def pay(job, card: Card | None = None):
        def fetch():
            return {SECRET: object()}

        job.memo("color", fetch)

    def tag(job, **tags: int): ...

    queue, sender = proxied.message_queue(name), client.message_queue(name)
    for function in pay, tag:
        queue.job(max_attempts=1)(function)
    queue.create()
    bodies = [("pay", {"card": {"cardNumber": SECRET}}), ("pay", {SECRET: 1}), ("pay", {})]
    for job, body in [*bodies, ("tag", {SECRET: "text"})]:
        sender.send(body, attributes={"job": job}, keep=60, max_attempts=1)
    with working(queue):
        wait_until(lambda: len(sender.dead_letters()) == 4)
    assert not [each.body for each in proxy.requests if SECRET.encode() in each.body]
    assert SECRET not in caplog.text
    errors = " ".join(each.error for each in sender.dead_letters())
    for text in "'card': Card.cardNumber", "the job takes ['card']", "memo 'color'", "'tags': Expected `int`":
        assert text in errors


class Open(BaseModel):
    model_config = ConfigDict(extra="allow")


@pytest.mark.parametrize(
    ("kind", "value"),
    [(Any, {SECRET: b"a"}), (Note, {"text": "a", SECRET: 1}), (Open, Open(**{SECRET: b"a"}))],
)
def test_a_warning_of_a_change_names_no_key(client, caplog, kind, value):
    job = declare(client.message_queue("q"), kind)
    job.call(value)
    job._signature.encode_result(value)
    assert len(caplog.messages) == 2 and SECRET not in caplog.text


def test_a_refused_change_names_no_key(client):
    job = declare(client.message_queue("q"), dict[str, Text])
    assert "value[...].text" in refusal(job.call, {SECRET: Text(text=float("inf"))})


class Receipt(BaseModel):
    total: int = 0
    code: Annotated[str, pydantic.PlainSerializer(lambda code: int(code))] = "0"


def test_pydantic_quotes_no_value_while_it_serializes(client, name, caplog):
    job = laneway.Job()
    assert "a serializer of Receipt raised ValueError" in refusal(job.emit, Receipt(code=SECRET))
    job.progress(Receipt(code=SECRET))
    assert "dropped progress" in caplog.text and SECRET not in caplog.text
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        client.lane_queue(name).submit(Receipt.model_construct(total=SECRET)).result(WAIT)
