"""The customers of the tour's shop, who order at a steady rate however long earlier orders take."""

from __future__ import annotations

import json
import threading
import time
from concurrent.futures import Future, ThreadPoolExecutor, wait
from http import HTTPStatus
from typing import Final

from loggos.base.http_request import http_request
from loggos.base.limits import TOUR_WAIT_S
from loggos.base.retrying import poll
from loggos.tour.fleet_checks import Order

HOST: Final = "shop.localhost"  # the route in the shop's fleet file
CONNECTIONS_MAX: Final = 64  # further orders wait in the client, and that time counts towards their latency
POLL_S: Final = 0.01


def request(proxy: str, method: str, path: str) -> tuple[int, bytes]:
    """Send one request to the shop through the proxy at the URL `proxy`. The status is 0 if there was no response."""
    try:
        with http_request(method, proxy, path, TOUR_WAIT_S, headers={"Host": HOST}) as response:
            return response.status, response.read()
    except OSError as error:
        return 0, str(error).encode()


class Customers:
    """Places `per_s` orders a second, which may be changed at any time. `orders` has those that were answered or have failed."""

    def __init__(self, proxy: str, per_s: float, began_s: float) -> None:
        self.per_s = per_s
        self.orders: list[Order] = []
        self._proxy = proxy
        self._began_s = began_s
        self._placed: list[Future[None]] = []
        self._due_s = time.monotonic()  # of the first order that is not in `_placed`
        self._is_over = threading.Event()
        self._pool = ThreadPoolExecutor(CONNECTIONS_MAX, "customer")
        self._thread = threading.Thread(target=self._run, name="customers", daemon=True)
        self._thread.start()

    def settle(self) -> None:
        """Wait until the orders that have been due so far are in `orders`. On a busy machine, some have yet to be placed."""
        now_s = time.monotonic()
        poll(lambda: self._due_s > now_s or self._is_over.is_set(), TOUR_WAIT_S, POLL_S)
        wait([each for each in self._placed if not each.cancelled()], TOUR_WAIT_S)  # `wait` would not count those as done

    def stop(self) -> None:
        """Place no further order. Those that are under way end at the latest when the proxy does."""
        self._is_over.set()
        self._thread.join()
        self._pool.shutdown(wait=False, cancel_futures=True)

    def _run(self) -> None:
        while not self._is_over.wait(max(self._due_s - time.monotonic(), 0)):
            self._placed.append(self._pool.submit(self._order, self._due_s))
            self._due_s += 1 / self.per_s

    def _order(self, due_s: float) -> None:
        status, body = request(self._proxy, "POST", "/orders?product=tea")
        order = Order(due_s - self._began_s, time.monotonic() - self._began_s)
        if status == HTTPStatus.CREATED:
            stored = json.loads(body)
            self.orders.append(order._replace(id=stored["id"], version=stored["version"]))
        else:
            self.orders.append(order._replace(error=f"{status} {body[:200].decode(errors='replace').strip()}"))
