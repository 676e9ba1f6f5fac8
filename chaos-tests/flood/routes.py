"""Drives each route, SQS or SNS action and tyo-mq event at its largest input."""

import gzip
import re
from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import table
from client import HOST, MIB, Request, Response, burst, require, tally, wait_until
from judge import CALLERS, Neighbour, Run, Step
from node import Node, cluster
from table import Line, expand

BODY_BYTES_MAX = 64 * MIB
AWS_BODY_BYTES_MAX = 16 * MIB
TYO_EVENT_BYTES_MAX = 65_000
PAGE_LIMITS = (10_000, 1_000, 500, 200, 100, 50, 10)
FILL = '[«{"op":"put","ns":"full#-$","key":"«k*30»#-$","value":1,"forever":true},*256»]'


def plan(document: Any) -> list[Line]:
    """The requests for every route in the broker's own OpenAPI document, and for the other protocols."""
    charges = [line for line in table.read(table.CHARGES) if not line.is_fixture]
    largest = [line for line in table.read(table.LARGEST) if not line.is_fixture]
    routes = {
        f"{method.upper()} {path}": it
        for path, item in document["paths"].items()
        for method, it in item.items()
    }
    # A test of the server compares these names with the tables of actions and events.
    routes |= {line.name: {"requestBody": {}} for line in charges if " /" not in line.name}
    lines = []
    for name, operation in routes.items():
        samples = [replace(it, words=()) for it in charges if it.name == name and (it.body or it.target)]
        found = [it for it in largest if it.name == name] or samples[:1] or [Line(name)]
        require("requestBody" not in operation or found[0].body, f"add {name} to {table.LARGEST}")
        has_limit = any(it.get("name") == "limit" for it in operation.get("parameters", []))
        lines += [replace(it, words=(*it.words, "paged")) if has_limit else it for it in found]
    return sorted(lines, key=turn)


def turn(line: Line) -> tuple[int, int]:
    """Reads come first, and deletions last with parts before their whole, so that the fixtures last."""
    if re.search("DELETE|Delete(Queue|Topic)|Unsubscribe|(?i:purge)|cancel|pause", line.name):
        return 3, -len(line.name)
    return (0 if line.name.startswith("GET") else 2 if "*~" in line.body else 1), 0


class Subject:
    """A node with the fixtures of both tables."""

    def __init__(self, node: Node, is_full: bool) -> None:
        self.node = node
        self.is_full = is_full
        self.shrink = 0.8
        self.neighbour = Neighbour(node, 20)
        self.variables = {f"http://{HOST}:1/": f"http://{HOST}:{node.closed_port}/"}
        self.variables["{arn}"] = "arn:aws:sns:us-east-1:000000000000"
        for line in table.read(table.CHARGES) + table.read(table.LARGEST):
            if line.is_fixture and "backlog" not in line.words:
                self.add_fixture(line)
        if is_full:
            self.fill()
        self.body_bytes_max = BODY_BYTES_MAX
        while not node.exchange(Request("POST /api/v1/resources/kv/list", self.padded(b'{"ns":"none"}'))).ok:
            require(self.body_bytes_max > MIB, "the node takes no large body")
            self.body_bytes_max = self.body_bytes_max * 9 // 10

    def add_fixture(self, line: Line) -> None:
        for _ in range(next((int(word) for word in line.words if word.isdigit()), 1)):
            response = self.node.call(self.target(line), self.expand(line.body))
        for name, pointer in (word.split("=/") for word in line.words if "=" in word):
            value = response.json()
            for key in pointer.split("/"):
                value = value[int(key) if key.isdigit() else key]
            self.variables[f"{{{name}}}"] = str(value)

    def fill(self) -> None:
        def is_full() -> bool:
            burst(self.node.port, [Request("POST /api/v1/kv", expand(FILL)) for _ in range(16)])
            return self.node.fullness() > 0.99

        wait_until("the node is full", is_full)

    def expand(self, template: str, scale: float = 1) -> bytes:
        for name, value in self.variables.items():
            template = template.replace(name, value)
        return expand(template, scale)

    def padded(self, body: bytes, scale: float = 1) -> bytes:
        return body.ljust(int(self.body_bytes_max * scale))

    def target(self, line: Line) -> str:
        method, path = line.name.split(" ", 1)
        return f"{method} {re.sub('[{}]', '', self.expand(line.target or path).decode())}"

    def sizes(self, line: Line) -> Iterator[tuple[Line, bytes]]:
        """The request at falling sizes."""
        if "paged" in line.words:
            target = re.sub(r"\?limit=\d+$", "", line.target or line.name.split()[1])
            for limit in PAGE_LIMITS:
                yield replace(line, target=f"{target}{'&' if '?' in target else '?'}limit={limit}"), b""
        elif "*~" in line.body:
            scale = min(1, 0.999 * self.body_bytes_max / len(body := self.expand(line.body)))
            while scale > 0.02:
                body = self.expand(line.body, scale) if scale < 1 else body
                yield line, gzip.compress(body, 1) if "gzip" in line.words else body
                scale *= self.shrink
        elif not line.body or "exact" in line.words:
            yield line, self.expand(line.body)
        elif line.name.startswith("tyo "):
            yield line, self.expand(line.body).ljust(TYO_EVENT_BYTES_MAX)
        elif " /" not in line.name:
            body = self.expand(line.body) + (b"" if line.name.startswith("sqs") else b"&Padding=")
            yield line, body.ljust(AWS_BODY_BYTES_MAX)
        else:
            body = self.expand(line.body)
            for halvings in range(12):
                yield line, self.padded(body, 0.5**halvings)

    def is_expected(self, line: Line, response: Response) -> bool:
        return response.ok or str(response.status) in line.words

    def drive(self, line: Line, seconds: float, step: Step) -> None:
        for sized, body in self.sizes(line):
            request = Request(self.target(sized), body, "chunked" in line.words)
            requests = [replace(request, line=self.target(sized)) for _ in range(CALLERS)]
            # Padding takes the same path on every route, so all callers start at once and get less time.
            is_padded = body.endswith(b" ")
            # Otherwise one caller first finds the largest size that is legal on this node.
            responses = burst(self.node.port_for(request), requests if is_padded else [request], seconds / 10)
            first = min(responses, key=lambda it: (not self.is_expected(line, it), it.is_refusal))
            self.shrink = first.fitting_share or 0.8
            if self.is_expected(line, first) or self.is_full and first.is_refusal and not first.fitting_share:
                break
            require(first.status == 413 or first.is_refusal or "paged" in line.words, f"a caller got {first}")
        else:
            require(False, f"a caller got {first}")
        if not is_padded:
            responses = burst(self.node.port_for(request), requests, seconds)
        step.note = f"{len(body)} bytes: {first.status}, then {tally(responses)}"
        for response in responses:
            # The first caller may have created or deleted the object.
            is_explained = response.is_refusal or response.status in (404, 409)
            require(self.is_expected(line, response) or is_explained, f"a caller got {response}")
        wait_until("the bodies are freed", lambda: self.node.metrics()['memory_bytes{kind="requests"}'] < MIB)


def drive_all(run: Run, size_mib: int, is_full: bool) -> None:
    with cluster(run.broker, size_mib) as (node,):
        lines = [it for it in plan(node.call("GET /openapi.json").json()) if re.search(run.only, it.name)]
    while lines:
        with cluster(run.broker, size_mib) as (node,):
            with run.step("the fixtures", [node], None) as step:
                subject = None
                subject = Subject(node, is_full)
                step.note = f"bodies of up to {subject.body_bytes_max} bytes"
            if subject is None:
                return
            while lines:
                line = lines.pop(0)
                with run.step(line.name, [node], subject.neighbour) as step:
                    subject.drive(line, run.seconds, step)
                # A node is replaced once it stays near its limits, or no longer nearly empty.
                if node.process.poll() is not None or step.is_over_limit and node.usage()[0] > 0.6 * size_mib:
                    break
                fullness = node.fullness()
                if not is_full and fullness > 0.5:
                    break
                if is_full and fullness < 0.95:
                    subject.fill()
