"""A job with its arguments, and its form in a request."""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from .. import _json, _tracing
from .._clients import Backend, Owner
from .._message import Sent
from .._pickles import with_default_fields
from .._producer import SEND_WAIT_SECONDS
from .._send import MessageSendOptions, encode_message, message_item
from .arguments import Signature
from .queues import with_queues

KEEP_DEFAULT = 24 * 3600


class Declaration(Protocol):
    """What a call needs from the job function that made it."""

    name: str
    queue: str
    _is_async: bool
    _signature: Signature
    _options: MessageSendOptions
    _retries: dict[str, Any]

    @property
    def _client(self) -> Owner: ...

    def _handle_of(self, id: str, is_in_outbox: bool = False) -> Any: ...

    def _handle_of_sent(self, sent: Sent) -> Any: ...


@with_default_fields
@dataclass(frozen=True)
class JobCall:
    """A job with its arguments, for a workflow, a transaction or the outbox. A job's `call` makes one."""

    queue: str
    name: str
    arguments: Mapping[str, Any]
    options: MessageSendOptions = field(default_factory=MessageSendOptions)

    def _of(self, job: Declaration) -> JobCall:
        # It is no field, so that calls compare, print and pickle as plain values.
        object.__setattr__(self, "_declared", job)
        return self

    def __getstate__(self) -> list[object]:
        return [self.queue, self.name, self.arguments, self.options]

    @property
    def _job(self) -> Declaration | None:
        return getattr(self, "_declared", None)

    def _attributes(self) -> dict[str, str]:
        return {**(self.options.get("attributes") or {}), "job": self.name}

    def _retries(self) -> dict[str, Any]:
        return self._job._retries if self._job else {}

    def _item(self, attributes: Mapping[str, str] | None = None) -> dict[str, Any]:
        """Its wire form. Its own options replace the retries of its declaration."""
        options: MessageSendOptions = {**self.options, "attributes": attributes or self._attributes()}
        return {**self._retries(), **message_item(self.arguments, options)}

    def _kept_item(self, attributes: Mapping[str, str] | None) -> dict[str, Any]:
        if self.options:
            return {"keep": KEEP_DEFAULT, **self._item(attributes)}
        body, attributes = _json.dumps(self.arguments), _tracing.add_to(attributes or self._attributes())
        return {"keep": KEEP_DEFAULT, **self._retries(), "body": body, "attributes": attributes}

    def _item_with_id(self) -> dict[str, Any]:
        """For a transaction or the outbox, which return the job's handle before the broker has the job."""
        item = {"keep": KEEP_DEFAULT, **self._item()}
        # A duplicate by another key would leave the id without a job.
        if not item.keys() & {"uniqueKey", "dedupId"}:
            item.setdefault("jobId", str(uuid.uuid4()))
        return item


def waiting_request(item: Mapping[str, Any]) -> bytes:
    """The item as a request that also waits for the job's end."""
    fields = {**item, "attributes": dict(item["attributes"]), "waitTime": SEND_WAIT_SECONDS}
    fields["name"], arguments = fields["attributes"].pop("job", ""), fields.pop("body")
    return f'{{"arguments":{arguments},{_json.dumps(fields)[1:]}'.encode()


async def send_item(client: Backend, queue: str, item: dict[str, Any], waiting: bytes | None) -> Sent:
    async def request() -> Sent:
        return await (await client._job_producer(queue).submit(*encode_message(item), waiting))

    return await with_queues(client._transport, [queue], request)
