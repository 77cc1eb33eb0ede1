"""The pages of locks, semaphores and elections."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from loggos.client.lock_inspection import DescribedLocks, FoundLocks, LockState, describe_locks, find_locks
from loggos.client.znodes import check_path
from loggos.ui.admin.caller import require_api
from loggos.ui.area import View
from loggos.ui.clients import Clients
from loggos.ui.coordination.connection import NO_LEADER
from loggos.ui.request import Request

COSTLY_AGE_S: Final = 60.0  # how long the list of locks is kept if a node has gone through thousands of ephemerals for it


def _load_paths(clients: Clients, search: str) -> FoundLocks:
    return find_locks(clients.admin, search)


def _load_states(clients: Clients, paths: tuple[str, ...]) -> DescribedLocks:
    return describe_locks(clients.admin, paths)


def _read_states(request: Request, paths: Sequence[str]) -> dict[str, LockState]:
    described = request.read("Locks", _load_states, tuple(paths))
    if not described.is_current:
        request.mark_stale("Locks", NO_LEADER)
    return {lock.path: lock for lock in described.locks}


def list_locks(request: Request) -> View:
    """List the locks that are held, the longest queue first."""
    require_api(request)
    search = request.text("search", "")
    found = request.read_optional("Locks", _load_paths, search, age_s=COSTLY_AGE_S)
    if found is None or not found.is_costly or "Locks" in request.gaps:
        request.gaps.pop("Locks", None)  # a failure is not kept for as long as a result
        found = request.read("Locks", _load_paths, search)
    paths = request.paged(found.paths)
    return View("coordination/locks.html", "Locks", {"found": found, "paths": paths, "locks": _read_states(request, paths.rows)})


def show_lock(request: Request) -> View:
    """Show a lock's holders, and its waiters in the order of their turns."""
    require_api(request)
    check_path(request.text("path"))
    path = request.text("path").rstrip("/") or "/"
    lock = _read_states(request, [path])[path]
    search = request.text("search", "")
    queue = [*((0, each) for each in lock.holders), *enumerate(lock.waiters, 1)]
    found = [(turn, each) for turn, each in queue if search in f"{each.identifier} {each.user} {each.client} {each.token}"]
    return View("coordination/lock.html", path, {"lock": lock, "queue": request.paged(found)})
