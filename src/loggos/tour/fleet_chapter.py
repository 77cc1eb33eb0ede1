"""The chapter on the fleet. It deploys examples/shop, doubles its load, updates it, kills a replica, and pulls a plug.

The folder `shop` beside this file is a link to examples/shop, of which a wheel has a copy. Deployments and the plan are made by
the commands that a user would type.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http import HTTPStatus
from importlib import metadata
from pathlib import Path
from statistics import fmean
from typing import Final

import msgspec

from loggos.base.addresses import split_address
from loggos.base.errors import LoggosError
from loggos.base.limits import TOUR_WAIT_S
from loggos.base.retrying import poll
from loggos.bench.clusters import NODES
from loggos.capacity.impact.results import Impact
from loggos.capacity.impact.wording import verdict_sentence
from loggos.client.admin_api import AdminClient
from loggos.client.fleet.api import FleetClient
from loggos.fleet.api.endpoints.workloads import FLEET_SHOW
from loggos.fleet.api.views import Details, TaskView
from loggos.fleet.history.endpoints import HISTORY_QUERY
from loggos.fleet.history.pressure import IGNORE_VARIABLE
from loggos.protocols.api.members import MEMBERS_LIST
from loggos.testing.cluster import Cluster, Server
from loggos.testing.silence import silenced
from loggos.tour.fleet_checks import FleetHistory, Phase
from loggos.tour.fleet_load import Customers, request
from loggos.tour.processes import TourError, run_loggos
from loggos.tour.screen import TourScreen

ORDERS_PER_S: Final = 20.0  # even at twice this, the shop leaves most of two cores idle
REPLICAS: Final = 2  # the API's minimum
IDLE_S: Final = 3.0  # for two whole samples without load, from which the plan takes the API's idle use
LOAD_S: Final = 7.0  # at each of the two loads; the plan needs five samples with requests
POLL_S: Final = 0.1
REPLACE_AFTER: Final = "1s"  # the default is long enough for a node to restart, which the tour has no time to wait for


def find_shop() -> Path:
    """Return the folder of the shop example: the one of this checkout, or else the copy that the wheel has installed."""
    in_checkout = Path(__file__).parents[3] / "examples" / "shop" / "fleet.toml"
    if in_checkout.is_file():
        return in_checkout.parent
    for file in metadata.files("loggos") or ():
        if file.parts[-2:] == ("shop", "fleet.toml"):
            path = Path(str(file.locate()))
            if path.is_file():
                return path.parent
    raise TourError("cannot find the shop example in this installation: run the tour from a clone of the repository")


def _holds(ports: ExitStack, address: str) -> bool:
    """Silence an address until `ports` is closed, and return True, unless a process still listens there."""
    with suppress(OSError):
        ports.enter_context(silenced(*split_address(address)))
        return True
    return False


def _absences(admin: AdminClient) -> dict[int, int]:
    """Return when each node's machine was declared gone, in milliseconds of Unix time. There is none during an election."""
    with suppress(LoggosError):
        return {each.node: each.absence.gone_wall_ms for each in admin.send(MEMBERS_LIST()) if each.absence}
    return {}


class FleetChapter:
    """One run of the tour's chapter on the fleet. `directory` gets a copy of the shop, and the logs."""

    def __init__(self, directory: Path, screen: TourScreen) -> None:
        self.directory = directory
        self.screen = screen
        self.history = FleetHistory()
        self._began_s = time.monotonic()

    def run(self) -> FleetHistory:
        """Run the shop on a cluster of its own, and return what was observed. Raises LoggosError if a step fails."""
        with ExitStack() as stack:
            server = stack.enter_context(closing(Server(**{IGNORE_VARIABLE: "1"})))  # the checks must hold on a busy laptop
            self._cluster = stack.enter_context(Cluster(server, NODES, fleet=True))
            stack.callback(self._copy_logs)
            self._api = stack.enter_context(FleetClient(self._cluster.hosts))
            self._event("three nodes serve")
            entry = self._deploy()
            self._customers = Customers(self._cluster.nodes[entry - 1]["proxy"], ORDERS_PER_S, self._began_s)
            stack.callback(self._customers.stop)
            self._predict()
            self._update()
            self._kill_replica()
            self._pull_plug(entry)
            self._customers.stop()
            self._customers.settle()
            self.history.orders = list(self._customers.orders)
            self._read_topic(entry)
        return self.history

    # --- the steps ---
    def _deploy(self) -> int:
        """Deploy the shop, and return the node through whose proxy the customers order. It has the singleton, and stays up."""
        shutil.copytree(find_shop(), self.directory / "shop", ignore=shutil.ignore_patterns("__pycache__"))
        self._leave_out("sales")  # The sink needs loggos[sql], and no check concerns it.
        self._edit("[defaults]\n", f'[defaults]\nreplace_after = "{REPLACE_AFTER}"\n')
        self._loggos("fleet", "apply", "shop")
        entry = self._wait(lambda: self._ready("promotions"), "the start of the singleton")[0].node
        proxy = self._cluster.nodes[entry - 1]["proxy"]
        self._wait(lambda: request(proxy, "GET", "/health")[0] == HTTPStatus.OK, "the first response through the proxy")
        self._event("`loggos fleet apply` has deployed an API, a worker, a singleton and a nightly job", "green")
        time.sleep(IDLE_S)
        return entry

    def _predict(self) -> None:
        with self._phase("load", "the usual load", "holder"):
            self._event(f"customers place {ORDERS_PER_S:g} orders a second")
            time.sleep(LOAD_S)
            self.history.plan = json.loads(self._loggos("plan", "make", "--load", "2", "--json", codes=(0, 1)))
        cost = self.history.cost
        if cost is None:
            self._event("`loggos plan make --cluster` has too few samples for a prediction", "yellow")
            return
        self._event(
            f"`loggos plan make --cluster`: an order costs {cost['cpu_ms_per_request']:.1f} ms of CPU, "
            f"so {cost['predicted_requests_per_s']:.0f} a second will take {cost['predicted_cores']:.3f} cores"
        )
        with self._phase("double", "twice the load", "holder"):
            self._customers.per_s = cost["predicted_requests_per_s"]
            start_s = int(time.time()) + 1
            time.sleep(LOAD_S)
            self.history.measured = self._measure(start_s)
        self._customers.per_s = ORDERS_PER_S
        if self.history.measured is not None:
            self._event(f"at twice the load, the API takes {self.history.measured[1]:.3f} cores")

    def _measure(self, start_s: int) -> tuple[float, float] | None:
        """Return the orders answered per second and the API's cores, both in the seconds sampled since Unix time `start_s`."""
        query = HISTORY_QUERY(scope="service", names=("api",), metrics=("cpu",), start_s=start_s)
        series = self._api.send(query, retry_s=TOUR_WAIT_S).series
        cores = {point.time_s: point.mean for one in series for point in one.points}
        if not any(cores.values()):
            return None
        began_unix_s = time.time() - self._now_s()
        answered = sum(int(began_unix_s + order.ended_s) in cores for order in list(self._customers.orders))
        return answered / len(cores), fmean(cores.values())

    def _update(self) -> None:
        with self._phase("update", "rolling update", "holder"):
            self._edit('VERSION = "1"', 'VERSION = "2"')
            self._event("version 2 of the API is applied")
            self._loggos("fleet", "apply", "shop")
            self._wait(lambda: not self._show("api").status.surplus, "the end of version 1")
        self._customers.settle()  # or the next fault could fail an order that was placed during the update
        self._event("every replica runs version 2", "green")

    def _kill_replica(self) -> None:
        history = self.history
        victim = self._replicas_without(lambda _: False)[0]
        history.killed_pid = victim.pid
        with self._phase("replica", "a replica is killed", "leader"):
            os.kill(victim.pid, signal.SIGKILL)
            self._event(f"the API's replica on node {victim.node} is killed (SIGKILL)", "red")
            history.pids_after_kill = [one.pid for one in self._replicas_without(lambda one: one.pid == victim.pid)]
        self._event("it has been restarted, and is ready", "green")

    def _pull_plug(self, entry: int) -> None:
        history = self.history
        history.nodes_before_loss = sorted(one.node for one in self._replicas_without(lambda _: False))
        others = [node for node in range(1, NODES + 1) if node != entry]
        lost = history.lost_node = max(others, key=history.nodes_before_loss.count)
        answer = json.loads(self._loggos("plan", "what-if", "--without-node", str(lost), "--json", codes=(0, 1)))
        history.predicted = msgspec.convert(answer["impact"], Impact)
        self._event(f"`loggos plan what-if --without-node {lost}`: {verdict_sentence(history.predicted)}")
        admin = AdminClient([self._cluster.nodes[entry - 1]["console"].removeprefix("http://")])
        peer = next(each.address for each in admin.send(MEMBERS_LIST()) if each.node == lost)
        with self._phase("node", "a plug is pulled", "leader"), self._without_power(lost, peer):
            pulled_wall_ms = 1000 * time.time()
            self._event(f"the plug of node {lost} is pulled: its processes end, and its ports stop answering", "red")
            absences = self._wait(lambda: _absences(admin), "the verdict that the machine is gone")
            history.gone_nodes = sorted(absences)
            history.verdict_s = max(min(absences.values()) - pulled_wall_ms, 0) / 1000
            self._event(f"after {history.verdict_s:.1f} s, the other nodes have declared its machine gone")
            history.nodes_after_loss = sorted(one.node for one in self._replicas_without(lambda one: one.node == lost))
            placed = len(self._customers.orders)
            self._wait(lambda: any(order.id for order in self._customers.orders[placed:]), "an order without that node")
        self._event("the API is back to full strength on the other nodes", "green")

    @contextmanager
    def _without_power(self, node: int, peer: str) -> Iterator[None]:
        """Kill a node with its tasks, and keep the kernel from answering at its peer address and at its replicas of the API."""
        replicas = [task.address for task in self._ready("api") if task.node == node]
        self._cluster.faults.kill_host(node)
        with ExitStack() as ports:
            for address in replicas:
                with suppress(OSError):  # Another program may have been given this port, which the system chose.
                    ports.enter_context(silenced(*split_address(address)))
            self._wait(lambda: _holds(ports, peer), f"the release of {peer}")
            yield

    def _read_topic(self, entry: int) -> None:
        from loggos.client import connect

        history = self.history
        missing = {order.id for order in history.orders if order.id}
        with connect(self._cluster.nodes[entry - 1]["zookeeper"], profile=False) as client:
            for record in client.topic("shop-orders").read(timeout=TOUR_WAIT_S):
                history.stored.add(record.value["id"])
                missing.discard(record.value["id"])
                if not missing:
                    break

    # --- their tools ---
    def _now_s(self) -> float:
        return time.monotonic() - self._began_s

    def _event(self, what: str, style: str = "") -> None:
        self.history.events.append((self._now_s(), what))
        self.screen.event(what, style)

    @contextmanager
    def _phase(self, key: str, name: str, kind: str) -> Iterator[None]:
        begin_s = self._now_s()
        yield
        self.history.phases[key] = Phase(name, kind, begin_s, self._now_s())

    def _wait[T](self, condition: Callable[[], T | None], what: str) -> T:
        if not (found := poll(condition, TOUR_WAIT_S, POLL_S)):
            raise TourError(f"{what} did not occur within {TOUR_WAIT_S:.0f} s: see the logs in {self.directory}")
        return found

    def _edit(self, old: str, new: str) -> None:
        path = self.directory / "shop" / "fleet.toml"
        text = path.read_text("utf-8")
        assert old in text, f"the shop's fleet file has no {old!r}"
        path.write_text(text.replace(old, new), "utf-8")

    def _leave_out(self, service: str) -> None:
        text = (self.directory / "shop" / "fleet.toml").read_text("utf-8")
        (section,) = re.findall(rf"^\[service\.{service}\]\n(?:.+\n)+", text, re.MULTILINE)
        self._edit(section, "")

    def _loggos(self, *words: str, codes: tuple[int, ...] = (0,)) -> str:
        return run_loggos(words, self._cluster.hosts, self.directory, codes)

    def _show(self, name: str) -> Details:
        return self._api.send(FLEET_SHOW(name=name), retry_s=TOUR_WAIT_S)

    def _ready(self, name: str) -> list[TaskView]:
        return [task for task in self._show(name).tasks if task.state == "ready"]

    def _replicas_without(self, is_gone: Callable[[TaskView], bool]) -> list[TaskView]:
        """Wait until the API has enough ready replicas, none of which `is_gone`, and return them."""

        def replicas() -> list[TaskView]:
            ready = self._ready("api")
            return ready if len(ready) >= REPLICAS and not any(map(is_gone, ready)) else []

        return self._wait(replicas, f"{REPLICAS} ready replicas of the API")

    def _copy_logs(self) -> None:
        """Save the logs of the nodes, the proxies and the other tasks, because the cluster deletes its data when it stops."""
        data = Path(self._cluster.nodes[0]["data"]).parent
        patterns = ("*.log", "*/*.log", "*/*/process.log", "*/logs/*/std*.[0-9]", "*/logs/*/source.json")
        for path in (path for pattern in patterns for path in data.glob(pattern)):
            shutil.copyfile(path, self.directory / "-".join(path.relative_to(data).parts))
