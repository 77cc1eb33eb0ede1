"""Returns freed memory to the system. glibc keeps it otherwise, so a process would stay as large as at its busiest moment."""

from __future__ import annotations

import ctypes


def trim_heap() -> None:
    """Release the free pages of the C library's heaps, if it can. Source: malloc_trim(3)."""
    if (malloc_trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
        malloc_trim(0)
