"""Returns freed memory to the system. glibc keeps it otherwise, so a process would stay as large as at its busiest moment."""

from __future__ import annotations

import ctypes
from typing import Final

# Loaded once, because each CDLL is a reference cycle, and a node's processes hardly collect garbage.
_malloc_trim: Final = getattr(ctypes.CDLL(None), "malloc_trim", None)


def trim_heap() -> None:
    """Release the free pages of the C library's heaps, if it can. Source: malloc_trim(3)."""
    if _malloc_trim is not None:
        _malloc_trim(0)
