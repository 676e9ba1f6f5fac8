"""Under gevent a thread is a greenlet, but asyncio keeps one running loop for each real thread.

Other greenlets would find the client's loop running: Django would refuse their queries, and no second loop
could start. So the running loop is exchanged at each switch to or from the loop's greenlet.
"""

from __future__ import annotations

import asyncio
import sys
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

# While a loop's greenlet runs, the running loop of the others. Otherwise, its own.
_hidden: dict[object, asyncio.AbstractEventLoop | None] = {}
# The main greenlet of each thread whose switches are traced.
_traced: weakref.WeakSet[Any] = weakref.WeakSet()


@contextmanager
def own_running_loop() -> Iterator[None]:
    greenlet = sys.modules.get("greenlet")
    if not greenlet or greenlet.getcurrent().parent is None:
        yield
        return
    main = current = greenlet.getcurrent()
    while main.parent is not None:
        main = main.parent
    if main not in _traced:
        _traced.add(main)
        _trace_switches(greenlet)
    _hidden[current] = None
    _exchange(current)
    try:
        yield
    finally:
        asyncio._set_running_loop(_hidden.pop(current))


def _trace_switches(greenlet: Any) -> None:
    previous = greenlet.gettrace()

    def trace(event: str, origin_and_target: tuple[object, object]) -> None:
        for each in origin_and_target:
            if each in _hidden:
                _exchange(each)
        if previous:
            previous(event, origin_and_target)

    greenlet.settrace(trace)


def _exchange(owner: object) -> None:
    loop, _hidden[owner] = _hidden[owner], asyncio._get_running_loop()
    asyncio._set_running_loop(loop)
