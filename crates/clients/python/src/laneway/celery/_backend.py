"""The result backend."""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from time import monotonic
from typing import Any

from celery import exceptions, signals, states
from celery.backends.base import KeyValueStoreBackend
from celery.canvas import maybe_signature
from celery.result import GroupResult, allow_join_result, result_from_tuple
from celery.utils.functional import _regen
from kombu.exceptions import EncodeError
from kombu.utils.encoding import bytes_to_str, ensure_bytes
from kombu.utils.url import maybe_sanitize_url

from .._errors import UnavailableError
from ._channel import WATCHER, next_watcher, sending_once
from ._chords import Chord, Parts
from ._results import Results, is_ready
from ._session import Address, Session
from ._watcher import Watcher

_log = logging.getLogger("laneway")

Meta = dict[str, Any]

# 16 MiB, with room for the fields around a result.
_PAYLOAD_BYTES_MAX = (16 << 20) + (64 << 10)
# How often `on_interval` is called, as with Redis.
_INTERVAL = 1.0


class Backend(KeyValueStoreBackend):  # type: ignore[misc]
    supports_autoexpire = supports_native_join = True
    supports_result_compression = supports_failure_expires = True

    def __init__(self, app: Any, url: str | None = None, **options: Any) -> None:
        # An unpickled backend has no URL, because that could hold the token.
        super().__init__(app, url=url or app.conf.result_backend, **options)
        self._address = Address.parse(self.url.split(";"), app.conf.result_backend_transport_options)
        failure_expires = app.conf.result_failure_expires
        self._failure_expires = self.prepare_expires(failure_expires)

    @property
    def session(self) -> Session:
        return Session.of(self._address)

    def as_uri(self, include_password: bool = False) -> str:
        urls = self.url.split(";")
        return ";".join(urls if include_password else map(maybe_sanitize_url, urls))

    def exception_safe_to_retry(self, exc: Exception) -> bool:
        return isinstance(exc, UnavailableError)

    def _key(self, key: bytes) -> str:
        return self.session.key(bytes_to_str(key))

    def _payload(self, value: object) -> bytes:
        payload: bytes = ensure_bytes(self.encode(value))
        if len(payload) > _PAYLOAD_BYTES_MAX:
            # With this error, Celery stores the task as failed.
            raise EncodeError(f"the result has {len(payload)} bytes, and Laneway stores up to 16 MiB")
        return payload

    def get(self, key: bytes) -> bytes | None:
        return self.session.part(Results).get(self._key(key))

    def mget(self, keys: Iterable[bytes]) -> list[bytes | None]:
        return [self.get(key) for key in keys]

    def set(self, key: bytes, value: str | bytes) -> None:
        self.session.part(Results).put(self._key(key), ensure_bytes(value), self.expires)

    def delete(self, key: bytes) -> None:
        self.session.part(Watcher).forget(self._key(key))
        self.session.part(Results).delete(self._key(key))

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: Any = None, request: Any = None, **_: object
    ) -> Any:
        meta = self._get_result_meta(result=result, state=state, traceback=traceback, request=request)
        meta["task_id"] = bytes_to_str(task_id)
        key, session = self._key(self.get_key_for_task(task_id)), self.session
        seconds = self._failure_expires if state == states.FAILURE else self.expires
        watcher = (getattr(request, "properties", None) or {}).get(WATCHER)
        session.part(Results).put(key, self._payload(meta), seconds, state, watcher)
        return result

    def on_task_call(self, producer: object, task_id: str) -> None:
        queue = self.session.part(Watcher).expect(self._key(self.get_key_for_task(task_id)))
        next_watcher.set((task_id, queue) if queue else None)

    def wait_for_pending(
        self, result: Any, callback: object = None, propagate: bool = True, **options: Any
    ) -> Any:
        self._ensure_not_eager()
        for _, meta in self.get_many([result.id], **options):
            result._maybe_set_cache(meta)
        return result.maybe_throw(propagate=propagate, callback=callback)

    def get_many(
        self,
        task_ids: Iterable[str],
        timeout: float | None = None,
        on_message: Callable[[Meta], object] | None = None,
        on_interval: Callable[[], object] | None = None,
        **options: Any,
    ) -> Iterator[tuple[str, Meta]]:
        """Yields each task's id and result as soon as it is ready."""
        if options.get("max_iterations") or "READY_STATES" in options:
            yield from super().get_many(task_ids, timeout, on_message=on_message, **options)
            return
        ids = {self._key(self.get_key_for_task(task_id)): task_id for task_id in task_ids}
        # The number of the newest record of each task that is not ready.
        numbers, tick = dict.fromkeys(ids, 0), monotonic() + _INTERVAL
        deadline, results = (
            monotonic() + (math.inf if timeout is None else timeout),
            self.session.part(Results),
        )
        with contextlib.closing(
            self.session.part(Watcher).follow(numbers, deadline, self.expires)
        ) as entries:
            for entry in entries:
                if on_interval and monotonic() >= tick:
                    # Celery reads the state of every parent here, which for a large chord takes long.
                    called = monotonic()
                    on_interval()
                    tick = monotonic() + max(_INTERVAL, 10 * (monotonic() - called))
                key, record = entry or ("", {})
                if record.get("number", 0) <= numbers.get(key, math.inf):
                    continue
                numbers[key] = record["number"]
                if (is_ready(record) or on_message) and (payload := results.payload(record)):
                    meta = self.decode_result(payload)
                    if on_message:
                        on_message(meta)
                    if on_interval and record["state"] in states.PROPAGATE_STATES:
                        # As with Redis, the error of a chord's member is raised instead of `ChordError`.
                        on_interval()
                    if is_ready(record):
                        del numbers[key]
                        yield ids[key], meta

    def _chord(self, group_id: str) -> Chord:
        return Chord(self.session, str(group_id), self.chord_expires)

    def apply_chord(self, header_result_args: Sequence[Any], body: object, **_: object) -> None:
        # A generator must not be run ahead of its tasks.
        if not isinstance(header_result_args[1], _regen):
            header = self.app.GroupResult(*header_result_args)
            if any(isinstance(result, GroupResult) for result in header.results):
                self._chord(header.id).set_header(self._payload(header.as_tuple()))

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self._chord(group_id).set_size(chord_size)

    def add_to_chord(self, chord_id: str, result: Any) -> None:
        self._chord(chord_id).add(result.id)

    def on_chord_part_return(self, request: Any, state: str, result: Any, **_: object) -> None:
        if not request.group or not request.id:
            return
        chord, payload = self._chord(request.group), [request.id, state, self.encode_result(result, state)]
        parts = chord.report(request.id, request.group_index, self._payload(payload))
        if not parts:
            return
        callback = maybe_signature(request.chord, app=self.app)
        try:
            values = self._join(parts)
            with sending_once(request.group):
                try:
                    callback.delay(values)
                except Exception as error:
                    raise exceptions.ChordError(f"Callback error: {error!r}") from error
        except exceptions.ChordError as error:
            _log.exception("the chord %r has failed", request.group)
            with sending_once(f"{request.group}/error"):
                self.chord_error_from_stack(callback, error)
        chord.finish()

    def _join(self, parts: Parts) -> list[Any]:
        """The callback's argument. Raises `ChordError` if a member has failed."""
        values = []
        try:
            for task_id, state, value in map(self.decode, parts.members):
                if state in states.EXCEPTION_STATES:
                    value = self.exception_to_python(value)
                if state in states.PROPAGATE_STATES:
                    raise exceptions.ChordError(f"Dependency {task_id} raised {value!r}") from value
                values.append(value)
            if parts.header:
                header = result_from_tuple(self.decode(parts.header), self.app)
                with allow_join_result():
                    values = header.join_native(timeout=self.app.conf.result_chord_join_timeout)
        except exceptions.ChordError:
            raise
        except Exception as error:
            raise exceptions.ChordError(f"Join error: {error!r}") from error
        return values


@signals.worker_init.connect  # type: ignore[misc]
def _check_backend(sender: Any, **_: object) -> None:
    """Otherwise a wrong URL or token would show only after the first task has run."""
    try:
        if isinstance(backend := sender.app.backend, Backend):
            with contextlib.suppress(UnavailableError):
                backend.session.run(backend.session.check())
    except exceptions.ImproperlyConfigured as error:
        # Celery logs and ignores any `Exception` of a signal's receiver.
        raise SystemExit(f"result_backend: {error}") from None
