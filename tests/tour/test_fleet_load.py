"""The customers of the chapter on the fleet."""

from __future__ import annotations

import socket
import sys
import time

import pytest

from loggos.tour.fleet_load import Customers


@pytest.mark.slow
def test_settling_waits_for_orders_that_are_due_but_not_yet_placed():
    """Such an order counts towards the phase in which it was due, so the fault of the next phase must not reach it."""
    interval_s = sys.getswitchinterval()
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        customers = Customers(f"http://127.0.0.1:{refusing.getsockname()[1]}", 100, 0)
        try:
            sys.setswitchinterval(10)  # The customers' thread falls behind, as on a busy machine.
            ended_s = time.monotonic() + 0.1
            while time.monotonic() < ended_s:
                pass
            customers.settle()
            settled = list(customers.orders)
        finally:
            sys.setswitchinterval(interval_s)
            customers.stop()
    assert len([order for order in settled if order.sent_s < ended_s]) >= 10
