"""Describes the JSON schemas of an OpenAPI document."""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from markup import anchor, either, prose, table, words

Json = Any


def references(value: Json) -> list[str]:
    return re.findall(r'"#/components/schemas/(\w+)"', json.dumps(value, sort_keys=True))


@dataclass(frozen=True)
class Schemas:
    """The named schemas, as one page shows them."""

    named: Mapping[str, Json]
    # The page that defines each schema.
    homes: Mapping[str, str]
    in_requests: set[str]
    page: str

    def type(self, schema: Json) -> str:
        return either(self._alternatives(schema))

    def _alternatives(self, schema: Json) -> list[str]:
        if schema is True:
            return ["any JSON"]
        if "$ref" in schema:
            [name] = references(schema)
            if "enum" in self.named[name]:
                return self._alternatives(self.named[name])
            home = self.homes[name]
            return [f"[{name}]({'' if home == self.page else home}{anchor(name)})"]
        if "const" in schema:
            return [f"`{schema['const']}`"]
        if "enum" in schema:
            return [f"`{value}`" for value in schema["enum"]]
        if choices := schema.get("anyOf") or schema.get("oneOf"):
            return [text for choice in choices for text in self._alternatives(choice)]
        if schema.keys() & {"properties", "allOf", "prefixItems"}:
            raise ValueError(f"give this schema a named type: {schema}")
        containers = {"array": f"list of {self.type(schema.get('items', True))}"}
        if isinstance(values := schema.get("additionalProperties"), dict):
            containers["object"] = f"map of {self.type(values)}"
        kinds = schema.get("type", "any JSON")
        return [containers.get(kind, kind) for kind in ([kinds] if isinstance(kinds, str) else kinds)]

    def definition(self, name: str, lead: str = "") -> list[str]:
        schema = self.named[name]
        blocks = [words(lead, prose(schema.get("description", "")))]
        variants = schema.get("oneOf") or schema.get("anyOf") or []
        if all("properties" not in variant for variant in variants):
            values = [(self.type(each), prose(each.get("description", ""))) for each in variants]
            return [*blocks, self._fields(name, schema), table(["Value", "Meaning"], values)]
        for variant in variants:
            tag = f"With the `type` {self.type(variant['properties']['type'])}:"
            blocks += [words(tag, prose(variant.get("description", ""))), self._fields(name, variant)]
        return blocks

    def _fields(self, name: str, schema: Json) -> str:
        is_input = name in self.in_requests
        required = schema.get("required", []) if is_input else []
        rows = []
        for field in sorted(schema.get("properties", {}), key=lambda field: (field not in required, field)):
            member = schema["properties"][field]
            # Nearly every optional field of a request can be null.
            kinds = [kind for kind in self._alternatives(member) if kind != "null" or not is_input]
            kind = either(kinds) + (" (required)" if field in required else "")
            rows.append((f"`{field}`", kind, self._meaning(member)))
        return table(["Field", "Type", "Meaning"], rows)

    def _meaning(self, member: Json) -> str:
        own = member.get("description", "")
        # A list of words has no section of its own that could explain it.
        enums = [self.named[name] for name in references(member) if "enum" in self.named[name]]
        return words(prose(own), *(prose(enum.get("description", "")) for enum in enums))
