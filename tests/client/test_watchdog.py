"""The lock watchdog notices what happens while its thread is busy, when a notification wakes nobody."""

from __future__ import annotations

import threading
from types import SimpleNamespace

import pytest

from loggos.client.locking.watchdog import LockWatchdog
from loggos.client.timeouts import now_s

DEADLINE_S = 60
FAR_S = 3_600


class Held:
    """Asks to be looked after again in an hour, and signals its last look."""

    path = "/held"

    def __init__(self, looks):
        self.looks = looks
        self.done = threading.Event()

    def run_due_checks(self, time_s):
        self.looks -= 1
        if self.looks:
            return time_s + FAR_S
        self.done.set()
        return None


@pytest.fixture
def keeper():
    state = {"epoch": 0, "disconnects": 0, "connected": True, "closed": False}
    session = SimpleNamespace(changed=threading.Condition(), operation_timeout_s=DEADLINE_S, **state)
    keeper = LockWatchdog(session)
    yield keeper
    with session.changed:
        session.closed = True
        session.changed.notify_all()
    keeper.close()


def test_a_connection_that_breaks_during_a_callback_is_noticed(keeper):
    session, held = keeper.session, Held(looks=2)

    def disconnect():
        with session.changed:
            session.disconnects += 1
            session.connected = False
            session.changed.notify_all()

    with session.changed:  # both are there before the thread's first round
        keeper.monitor(held, now_s())
        keeper.call_soon(disconnect)
    assert held.done.wait(DEADLINE_S)


def test_a_lock_that_is_taken_during_a_callback_is_looked_after(keeper):
    held = Held(looks=1)
    keeper.call_soon(lambda: keeper.monitor(held, now_s()))
    assert held.done.wait(DEADLINE_S)
