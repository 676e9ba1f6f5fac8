"""The result backend."""

from __future__ import annotations

import contextlib
import logging
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from time import monotonic, sleep
from typing import Any

from celery import exceptions, signals, states
from celery.backends.base import KeyValueStoreBackend
from celery.canvas import maybe_signature
from celery.result import GroupResult, allow_join_result, result_from_tuple
from kombu.exceptions import EncodeError
from kombu.utils.encoding import bytes_to_str, ensure_bytes
from kombu.utils.url import maybe_sanitize_url

from .._errors import LanewayError, UnavailableError
from . import _origins, _timeouts, _urls
from ._backend_options import check_tls, connection_options, retry_seconds
from ._channel import sending_once
from ._chords import Chord, Parts
from ._options import warn_once
from ._read_ahead import ReadAhead, State
from ._results import Results, is_in_task, is_ready
from ._session import WAIT, Address, Session
from ._waits import Waits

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
        given = connection_options(app.conf)
        address = Address.parse(self.url.split(";"), given)
        check_tls(app.conf, address)
        if ";" in self.url:
            _urls.warn_of_list()
        self._has_delivery_timeout = "delivery_timeout" in given
        self._retry_seconds = retry_seconds(app.conf, self.retry_policy)
        self._address = replace(address, delivery_timeout=self._retry_seconds or address.delivery_timeout)
        # A policy never shortens a task's retries, because Celery takes a backend's error for the task's own.
        self._task_address = max(address, self._address, key=lambda each: each.delivery_timeout)
        # Celery has this setting and `chord_expires` from 5.7 on. Without them, `result_expires` applies.
        self._failure_expires = self.prepare_expires(app.conf.get("result_failure_expires"))

    @property
    def session(self) -> Session:
        return Session.of(self._task_address if is_in_task() else self._address)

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
        deadline = _timeouts.result_deadline.get()
        seconds = max(deadline - monotonic(), _timeouts.GRACE_SECONDS)
        if self._retry_seconds and not is_in_task():
            seconds = min(seconds, self._retry_seconds)
        try:
            return self.session.part(Results).get(self._key(key), seconds)
        except UnavailableError as error:
            if monotonic() < deadline:
                raise
            raise exceptions.TimeoutError("The operation timed out.") from error

    def mget(self, keys: Iterable[bytes]) -> list[bytes | None]:
        names, results = [self._key(key) for key in keys], self.session.part(Results)
        records = self.session.part(Waits).read(names)
        payloads = {name: results.payload(record) or results.get(name) for name, record in records.items()}
        return [payloads.get(name) for name in names]

    def _finished(self, task_ids: Iterable[str]) -> list[str]:
        """The tasks that have stored a success or a failure."""
        ids = {self._key(self.get_key_for_task(task_id)): task_id for task_id in task_ids}
        records = self.session.part(Waits).read(list(ids))
        ends = (states.SUCCESS, states.FAILURE)
        return [ids[key] for key, record in records.items() if record.get("state") in ends]

    def set(self, key: bytes, value: str | bytes) -> None:
        self.session.part(Results).put(self._key(key), ensure_bytes(value), self.expires)

    def delete(self, key: bytes) -> None:
        self.session.part(Waits).forget(self._key(key))
        self.session.part(Results).delete(self._key(key))

    def _store_result(
        self, task_id: str, result: Any, state: str, traceback: Any = None, request: Any = None, **_: object
    ) -> Any:
        meta = self._get_result_meta(result=result, state=state, traceback=traceback, request=request)
        meta["task_id"] = bytes_to_str(task_id)
        key, session = self._key(self.get_key_for_task(task_id)), self.session
        seconds = self._failure_expires if state == states.FAILURE else self.expires
        # Celery also passes a request when it stores the state of another task.
        name = getattr(request, "task", None) if getattr(request, "id", None) == task_id else None
        session.part(Results).put(key, self._payload(meta), seconds, state, name)
        return result

    def mark_as_done(self, task_id: str, result: Any, request: Any = None, *args: Any, **options: Any) -> Any:
        """A worker waits for the end of an outage, because Celery would store the error as a failure."""
        while True:
            try:
                return super().mark_as_done(task_id, result, request, *args, **options)
            except UnavailableError as error:
                if self._has_delivery_timeout or not is_in_task() or getattr(request, "is_eager", True):
                    raise
                _log.warning("the task %r waits to store its result: %s", task_id, error)
            sleep(_INTERVAL)

    def on_task_call(self, producer: object, task_id: str) -> None:
        self.session.part(Waits).expect(self._key(self.get_key_for_task(task_id)))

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
        tick = monotonic() + _INTERVAL
        deadline = monotonic() + (math.inf if timeout is None else timeout)
        interval = _INTERVAL if on_interval else WAIT
        batches = _read_states(self.session, ids, deadline, interval, bool(on_message))
        for batch in ReadAhead(batches) if on_message else batches:
            if on_interval and monotonic() >= tick:
                # Celery reads the state of every parent here, which for a large chord takes long.
                called = monotonic()
                on_interval()
                tick = monotonic() + max(_INTERVAL, 10 * (monotonic() - called))
            for state in batch:
                meta = self.decode_result(state.payload)
                if on_message:
                    on_message(meta)
                if state.is_ready:
                    if on_interval and meta["status"] in states.PROPAGATE_STATES:
                        # As with Redis, the error of a chord's member is raised instead of `ChordError`.
                        on_interval()
                    yield ids[state.key], meta

    def _chord(self, group_id: str) -> Chord:
        return Chord(self.session, str(group_id), getattr(self, "chord_expires", self.expires))

    def apply_chord(self, header_result_args: Sequence[Any], body: object, **_: object) -> None:
        group_id = str(header_result_args[0])
        self._chord(group_id).begin(_origins.derive(group_id))
        # A generator must not be run ahead of its tasks. Celery wraps it in a private subclass of `list`.
        if type(header_result_args[1]) in (list, tuple):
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
            with sending_once(f"{request.group}{parts.run}"):
                try:
                    callback.delay(values)
                except Exception as error:
                    raise exceptions.ChordError(f"Callback error: {error!r}") from error
        except exceptions.ChordError as error:
            _log.exception("the chord %r has failed", request.group)
            with sending_once(f"{request.group}{parts.run}/error"):
                self.chord_error_from_stack(callback, error)
        try:
            chord.finish(parts.version)
        except LanewayError as error:
            # The member has not failed because of this.
            _log.warning("the parts of the chord %r stay until they expire: %s", request.group, error)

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


def _read_states(
    session: Session, keys: Iterable[str], deadline: float, interval: float, with_progress: bool
) -> Iterator[list[State]]:
    """Yields one task's new states at a time, or none after `interval`, until all tasks are ready."""
    pending = dict.fromkeys(keys, 0)
    results = session.part(Results)
    # The number of each task's last state that was read.
    numbers: dict[str, int] = {}
    for records in session.part(Waits).follow(pending, deadline, interval):
        if not records:
            yield []
        for key, record in records.items():
            batch = []
            for each in (*record.get("earlier", ()), record):
                is_new = with_progress and each.get("number", 0) > numbers.get(key, 0)
                if (is_new or is_ready(each)) and (payload := results.payload(each)):
                    batch.append(State(key, payload, is_ready(each)))
            numbers[key] = record.get("number", 0)
            if batch and batch[-1].is_ready:
                del pending[key]
            yield batch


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


@signals.celeryd_after_setup.connect  # type: ignore[misc]
def _repeat_warnings(instance: Any, **_: object) -> None:
    """A worker creates its backend before it opens its log."""
    if isinstance(instance.app.backend, Backend):
        warn_once.cache_clear()
        connection_options(instance.app.conf)
        _urls.warn_of_list.cache_clear()
        if ";" in instance.app.backend.url:
            _urls.warn_of_list()
