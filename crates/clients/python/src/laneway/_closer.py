"""Closes a blocking client that its program has not closed."""

from __future__ import annotations

import atexit
import contextlib
import multiprocessing
import os
import threading
import weakref
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._sync import Client

_THREAD_NAME = "laneway-closer"


class Closer:
    """Ends the client's backend in this process, at exit or once the client has been garbage collected."""

    def __init__(self, client: Client) -> None:
        self._pid, self._backends = os.getpid(), client._backends
        self._backend = self._backends[self._pid]
        self._client = weakref.ref(client, self._on_collected)
        self._lock = threading.Lock()
        atexit.register(self._at_exit)
        if multiprocessing.parent_process():
            threading.Thread(target=self._close_last, name=_THREAD_NAME, daemon=False).start()

    @property
    def _is_done(self) -> bool:
        return self._backend[0].loop.is_closed()

    def on_close(self) -> None:
        """For the client's `close`. If a `__del__` calls that, the client has already lost its backend."""
        if self._client() or os.getpid() != self._pid:
            atexit.unregister(self._at_exit)
        elif not self._backend[0].is_current:
            self._close()

    def _on_collected(self, _: object) -> None:
        """Runs in any thread, and under any lock, so it must not wait."""
        # A `__del__` that still uses the client then gets a new backend.
        if os.getpid() == self._pid and self._backends.pop(self._pid, None) is not None:
            self._backend[0].loop.call_soon_threadsafe(self._start_closing)

    def _start_closing(self) -> None:
        # Python 3.12 starts no thread at exit, where `_at_exit` takes over.
        with contextlib.suppress(RuntimeError):
            threading.Thread(target=self._close, name=_THREAD_NAME, daemon=True).start()

    def _close(self) -> None:
        thread, client = self._backend
        with self._lock:
            if not self._is_done:
                thread.run(client.close())
                thread.close()
                atexit.unregister(self._at_exit)

    def _at_exit(self) -> None:
        if client := self._client():
            client._close_at_exit()
        elif os.getpid() == self._pid:
            self._close()

    def _close_last(self) -> None:
        """A child of `multiprocessing` skips `atexit`, but waits for its threads, and so for this one."""
        while not self._is_done:
            # The main thread counts as a daemon if a daemon thread forked the process.
            threads = [threading.main_thread(), *(each for each in threading.enumerate() if not each.daemon)]
            if running := [each for each in threads if each.name != _THREAD_NAME and each.is_alive()]:
                running[0].join(1)
            else:
                self._at_exit()
                return
