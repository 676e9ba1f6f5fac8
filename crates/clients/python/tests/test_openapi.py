"""Checks the wire types against the OpenAPI document of the broker under test."""

import json
import typing
from types import NoneType, UnionType

import pytest
from conftest import forward

from laneway import _wire

TYPES = [each for each in vars(_wire).values() if typing.is_typeddict(each)]
REQUESTS = {
    *("AckBatchRequest", "AckRequest", "ExtendRequest", "Nack", "PushItem", "QueueRequest", "ReceiveRequest"),
    *("RedrivePolicy", "RetryPolicy", "SendMessage", "TransactionOperation", "VisibilityChange"),
    *("KeyLimits", "QueueLimits", "Rate", "RescheduleRequest"),
}
JSON_TYPES = {str: "string", int: "integer", bool: "boolean", NoneType: "null", list: "array", dict: "object"}


@pytest.fixture(scope="module")
def schemas(url):
    return json.loads(forward(url, "GET", "/openapi.json")[1])["components"]["schemas"]


def of_hint(hint):
    """The alternatives of a type hint, such as `{"null", "array of string"}`."""
    origin, args = typing.get_origin(hint), typing.get_args(hint)
    if hint is typing.Any:
        return {"any"}
    if origin in (UnionType, typing.Union):
        return set().union(*map(of_hint, args))
    if origin is typing.Literal:
        return {f"={word}" for word in args}
    if origin:
        return {f"{JSON_TYPES[origin]} of {item}" for item in of_hint(args[-1])}
    return {hint.__name__ if typing.is_typeddict(hint) else JSON_TYPES[hint]}


def of_schema(schema, schemas):
    if isinstance(schema, bool):
        return {"any"}
    if "$ref" in schema:
        name = schema["$ref"].rsplit("/", 1)[1]
        return {name} if "properties" in schemas[name] else of_schema(schemas[name], schemas)
    if alternatives := schema.get("anyOf") or schema.get("oneOf"):
        return set().union(*(of_schema(each, schemas) for each in alternatives))
    if words := schema.get("enum") or ("const" in schema and [schema["const"]]):
        return {"null" if word is None else f"={word}" for word in words}
    kinds, found = schema.get("type", "any"), set()
    for kind in [kinds] if isinstance(kinds, str) else kinds:
        inner = {"array": "items", "object": "additionalProperties"}.get(kind)
        found |= {f"{kind} of {item}" for item in of_schema(schema[inner], schemas)} if inner else {kind}
    return found


@pytest.mark.parametrize("kind", TYPES, ids=lambda kind: kind.__name__)
def test_type_matches_its_schema(schemas, kind):
    schema, hints = schemas[kind.__name__], typing.get_type_hints(kind)
    required, is_request = set(schema.get("required", [])), kind.__name__ in REQUESTS
    if is_request:
        assert required <= hints.keys()
    for field, hint in hints.items():
        ours, theirs = of_hint(hint), of_schema(schema["properties"][field], schemas)
        if is_request:
            assert ours <= theirs or "any" in theirs, field
        else:
            assert {"string" if each[0] == "=" and ours >= {"string"} else each for each in theirs} <= ours, (
                field
            )
            assert field in required or "null" in ours or field in kind.__optional_keys__, field
