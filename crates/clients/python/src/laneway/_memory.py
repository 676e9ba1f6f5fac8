"""Gives back the memory that an idle worker command has freed. glibc keeps up to 64 MiB for each thread."""

from __future__ import annotations

import asyncio
import contextlib
import mmap
import sys
from collections.abc import Callable
from typing import Any

_BLOCK_BYTES = 1 << 20
_BLOCKS = 64
_IDLE_SECONDS = 2.5

# Only the worker command loads it.
_libc: Any = None


def enable_trimming() -> None:
    global _libc
    with contextlib.suppress(ImportError, OSError):
        import ctypes

        if sys.platform == "linux" and hasattr(libc := ctypes.CDLL(None), "gnu_get_libc_version"):
            libc.malloc.argtypes, libc.malloc.restype = [ctypes.c_size_t], ctypes.c_void_p
            libc.madvise.argtypes = [ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int]
            libc.free.argtypes, libc.free.restype = [ctypes.c_void_p], None
            libc.malloc_trim.argtypes = [ctypes.c_size_t]
            _libc = libc


def trim_thread() -> None:
    """Allocates this thread's free memory, drops its pages, and frees it again.

    `malloc_trim` skips the top of a thread's heap, and `mallopt` would slow every large allocation.
    """
    if _libc:
        blocks = [block for _ in range(_BLOCKS) if (block := _libc.malloc(_BLOCK_BYTES))]
        for block in blocks:
            # Only the pages that lie wholly inside the block.
            _libc.madvise(block + -block % mmap.PAGESIZE, _BLOCK_BYTES - mmap.PAGESIZE, mmap.MADV_DONTNEED)
        for block in blocks:
            _libc.free(block)


async def trim_when_idle(last_outcome: Callable[[], float]) -> None:
    """For the main thread, where async handlers run. It trims once in each pause between outcomes."""
    seen = trimmed = last_outcome()
    while _libc:
        await asyncio.sleep(_IDLE_SECONDS)
        before, seen = seen, last_outcome()
        if seen == before != trimmed:
            trimmed = seen
            _libc.malloc_trim(0)
