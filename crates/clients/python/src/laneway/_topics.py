"""Topics, which copy each message to their subscribers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Literal, cast

from . import _json, _middleware, _tracing
from ._errors import LanewayError
from ._message import Sent
from ._producer import TopicProducer
from ._send import BaseLaneQueue, BaseMessageQueue
from ._transport import escape

if TYPE_CHECKING:
    from . import _views as views
    from ._async import AsyncClient


class AsyncTopic:
    """Copies each message to the queues and URLs that subscribe. A name that ends in `.fifo` keeps order."""

    def __init__(self, client: AsyncClient, name: str) -> None:
        self.name, self._client, self._transport = name, client, client._transport
        self._path = f"/v1/topics/{escape(name)}"

    async def create(self, *, content_based_deduplication: bool | None = None) -> None:
        """Creates the topic, or changes the given setting of an existing one."""
        if not self._transport.has_broker:
            return
        body = _json.given(name=self.name, contentBasedDeduplication=content_based_deduplication)
        try:
            await self._transport.call("POST", "/v1/topics", body)
        except LanewayError as error:
            if error.code != "topic_exists":
                raise
            await self._transport.call("PATCH", self._path, body)

    async def info(self) -> views.Topic:
        return cast("views.Topic", await self._transport.call("GET", self._path))

    async def delete(self) -> None:
        """Also deletes its subscriptions and their backlogs."""
        await self._transport.call("DELETE", self._path, is_idempotent=False)

    async def publish(
        self,
        data: object,
        *,
        attributes: Mapping[str, str | float] | None = None,
        subject: str | None = None,
        group: str | None = None,
        dedup_id: str | None = None,
    ) -> Sent:
        """Publishes a JSON value, and returns when it is durable. Concurrent calls share requests.

        `group` is the lane in a lane queue. A `dedup_id` that the topic saw within 5 minutes stores nothing.
        A filter can compare an attribute that is an `int` or a `float` as a number.
        """
        return await _middleware.send_async(
            self._client._middleware,
            self.name,
            data,
            attributes,
            lambda attributes: self._publish(data, attributes, subject, group, dedup_id),
        )

    async def _publish(
        self,
        data: object,
        attributes: Mapping[str, str | float] | None,
        subject: str | None,
        group: str | None,
        dedup_id: str | None,
    ) -> Sent:
        given = _tracing.add_to(attributes)
        numbers = {name: value for name, value in given.items() if _is_number(value)}
        item = _json.given(
            body=_json.dumps(data),
            attributes={name: value for name, value in given.items() if name not in numbers},
            numberAttributes=numbers or None,
            subject=subject,
            groupId=group,
            dedupId=dedup_id,
        )
        producer = self._client._producer(TopicProducer, self.name)
        return await (await producer.submit(_json.encode(item), None if group is None else str(group), None))

    async def subscribe(
        self,
        *,
        queue: str | BaseLaneQueue | BaseMessageQueue | None = None,
        url: str | None = None,
        raw: bool | None = None,
        filter: Mapping[str, Any] | None = None,
        filter_scope: Literal["attributes", "body"] | None = None,
        dead_letter_queue: str | None = None,
    ) -> str:
        """Returns the subscription's id. Unless `raw`, messages arrive in a JSON envelope.

        `queue` is a queue object of either kind, or the name of a message queue. The queue must exist.
        """
        name = getattr(queue, "name", queue)
        is_lane = isinstance(queue, BaseLaneQueue)
        body = _json.given(
            queue=None if is_lane else name,
            laneQueue=name if is_lane else None,
            url=url,
            raw=raw,
            filter=None if filter is None else dict(filter),
            filterScope=filter_scope,
            deadLetterQueue=dead_letter_queue,
        )
        return str((await self._transport.call("POST", f"{self._path}/subscriptions", body))["id"])

    async def set_filter(
        self,
        id: str,
        filter: Mapping[str, Any] | None,
        *,
        filter_scope: Literal["attributes", "body"] | None = None,
    ) -> None:
        """Changes the filter for later publishes. `None` removes it. The scope stays unless it is given."""
        body = {"filter": None if filter is None else dict(filter), **_json.given(filterScope=filter_scope)}
        await self._transport.call("PATCH", f"{self._path}/subscriptions/{escape(id)}", body)

    async def subscriptions(self) -> views.List[views.TopicSubscription]:
        """The broker's description of each, with its `id`, `backlog` and `lastError`."""
        found = await self._transport.list_all(f"{self._path}/subscriptions", "subscriptions")
        return cast("views.List[views.TopicSubscription]", found)

    async def unsubscribe(self, id: str) -> None:
        await self._transport.call("DELETE", f"{self._path}/subscriptions/{escape(id)}", is_idempotent=False)


def _is_number(value: object) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool)
