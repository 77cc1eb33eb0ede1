"""Searches among running processes, any of which may end between the listing and the question."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

import psutil


def matching(processes: Iterable[psutil.Process], condition: Callable[[psutil.Process], object]) -> list[psutil.Process]:
    """The processes that fulfil a condition. One that has ended does not."""
    found = []
    for process in processes:
        with suppress(psutil.NoSuchProcess, ProcessLookupError):
            if condition(process):
                found.append(process)
    return found


def with_word(processes: Iterable[psutil.Process], word: str) -> list[psutil.Process]:
    """The processes that have this word in their command line."""
    return matching(processes, lambda process: word in " ".join(process.cmdline()).split())


def listening_addresses(processes: Iterable[psutil.Process]) -> set[tuple[str, int]]:
    """The TCP addresses on which the processes listen."""
    found = set()
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            found |= {tuple(each.laddr) for each in process.net_connections("tcp") if each.status == psutil.CONN_LISTEN}
    return found
