"""Turns the states of locks into tables, sentences and JSON."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from loggos.base.durations import time_left
from loggos.cli.fleet.text import counted, duration, one_line, table
from loggos.cli.lock.reader import LockSnapshot
from loggos.client.lock_deadlocks import Deadlock
from loggos.client.lock_inspection import LockState, QueueEntry, explain_loss
from loggos.protocols.lock_delay import LockLoss


def lock_fields(lock: LockState) -> dict[str, Any]:
    """Return a lock as JSON values. Placeholders appear only as `state` and `delay_ends_ms`."""
    return {
        "path": lock.path,
        "kind": lock.kind,
        "state": lock.state,
        "holders": [_entry_fields(each) for each in lock.live_holders],
        "waiters": [_entry_fields(each) for each in lock.waiters],
        "leases": lock.leases,
        "delay_ends_ms": lock.delay_ends_ms,
    }


def report_fields(report: LockSnapshot) -> dict[str, Any]:
    """Return a lock with its lock-delay, losses and deadlocks as JSON values."""
    rest = msgspec.to_builtins({"delay": report.delay, "losses": report.losses, "deadlocks": report.deadlocks})
    return {**lock_fields(report.lock), **rest}


def _entry_fields(entry: QueueEntry) -> dict[str, Any]:
    return {**msgspec.structs.asdict(entry), "is_shared": entry.is_shared}


def _age(entry: QueueEntry, now_ms: int) -> str:
    return duration(now_ms - entry.created_ms) if entry.created_ms else "?"


def _holders(lock: LockState) -> str:
    first, *others = lock.live_holders
    return first.label + (f" and {len(others):,} more" if others else "")


def _summary_row(lock: LockState, now_ms: int) -> list[str]:
    state = f"{lock.state} ({time_left(lock.delay_ends_ms - now_ms)} of delay left)" if lock.delay_ends_ms else lock.state
    holder = [_holders(lock), f"{_age(lock.live_holders[0], now_ms)} ago"] if lock.live_holders else ["", ""]
    longest_wait = _age(lock.waiters[0], now_ms) if lock.waiters else ""
    return [lock.path, lock.kind, state, *holder, str(len(lock.waiters)), longest_wait]


def listing(locks: Sequence[LockState], deadlocks: Sequence[Deadlock], now_ms: int) -> Iterator[str]:
    """Yield the lines of `lock ls`."""
    columns = ("path", "kind", "state", "holder", "requested", "waiters", "longest wait")
    yield from table(columns, [_summary_row(lock, now_ms) for lock in locks])
    yield from map(one_line, _deadlock_sentences(deadlocks))


def _queue_row(role: str, entry: QueueEntry, now_ms: int) -> list[str]:
    mode = " (shared)" if entry.is_shared else ""
    session = f"{entry.session:#x}" if entry.session else ""
    return [role + mode, entry.label, f"{_age(entry, now_ms)} ago", str(entry.token or ""), session, entry.user, entry.client]


def details(report: LockSnapshot, now_ms: int) -> Iterator[str]:
    """Yield the lines of `lock show`."""
    lock = report.lock
    yield one_line(f"{lock.path}: {lock.kind}, {lock.state}")
    rows = [_queue_row("holder", each, now_ms) for each in lock.live_holders]
    rows += [_queue_row(f"waiter {turn}", each, now_ms) for turn, each in enumerate(lock.waiters, 1)]
    if rows:
        yield from table(("role", "client", "requested", "token", "session", "user", "address"), rows)
    losses = [_loss_sentence(each, now_ms) for each in report.losses or ()]
    yield from map(one_line, [*_delay_sentences(report, now_ms), *losses, *_deadlock_sentences(report.deadlocks)])


def explanation(report: LockSnapshot, now_ms: int) -> Iterator[str]:
    """Yield the sentences of `lock why`, without escaping."""
    lock = report.lock
    if lock.live_holders:
        yield f"{lock.path} is held by {_holders(lock)}, requested {_age(lock.live_holders[0], now_ms)} ago."
    else:
        yield f"{lock.path} is {lock.state}."
    if any(each.token and not each.session for each in lock.live_holders):
        yield "A holder's znode is not ephemeral, so it stays until it is deleted."
    if lock.waiters:
        first = lock.waiters[0]
        yield f"It has {counted(len(lock.waiters), 'waiter')}. The next is {first.label}, which has waited {_age(first, now_ms)}."
    yield from _deadlock_sentences(report.deadlocks)
    if report.losses:
        yield _loss_sentence(report.losses[0], now_ms)
    else:
        yield "This cluster does not record losses." if report.losses is None else "No loss of this lock is recorded."
    yield from _delay_sentences(report, now_ms)


def _loss_sentence(loss: LockLoss, now_ms: int) -> str:
    holder = loss.identifier or f"Session {loss.session:#x}"
    return f"{holder} (token {loss.token}) lost the lock {duration(now_ms - loss.lost_ms)} ago: {explain_loss(loss)}."


def _delay_sentences(report: LockSnapshot, now_ms: int) -> Iterator[str]:
    if ends_ms := report.lock.delay_ends_ms:
        yield f"A lock-delay runs for at least another {duration(ends_ms - now_ms)}."
        yield f"If the former holder has stopped, end the delay with {_break_command(report.lock.path, 0)}."
    if report.delay is not None and report.lock.kind != "semaphore":
        yield f"A lock-delay of {report.delay.delay_ms / 1000:g} s is set on {report.delay.prefix}."


def _deadlock_sentences(deadlocks: Sequence[Deadlock]) -> Iterator[str]:
    for deadlock in deadlocks:
        youngest = max(deadlock.waits, key=lambda wait: wait.holder.token or 0)
        yield f"Possible deadlock: {deadlock}."
        yield f"Stop one of these clients, or run {_break_command(youngest.path, youngest.holder.token)}."


def _break_command(path: str, token: int | None) -> str:
    return f"`loggos lock break {shlex.quote(path)} --token {token}`"
