"""An application with rows, uploads, jobs and a SQLite volume loses its machine at a random moment, with default settings."""

import http.client
import json
import random
import shutil
import threading
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest

from loggos.fleet.runner.layout import Layout
from loggos.node import ports
from tests.backups.offsite.kit import PASSPHRASE, Site
from tests.backups.test_restored_fleet import machine_at
from tests.databases.postgres.kit import needs_postgres
from tests.databases.postgres.programs import provide_environment
from tests.databases.redis.group import needs_redis
from tests.fleet.running import RunningFleet
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.full, pytest.mark.timeout(1_500), needs_postgres, needs_redis]
DEADLINE_S = 420
CYCLE_S = 45  # of PostgreSQL's archiving, so the disaster can fall into any phase of it
NEVER = float("inf")


def visit(address, path):
    """Return a page of the shop. Raises OSError unless the shop answers with 200."""
    with closing(http.client.HTTPConnection(address, timeout=120)) as connection:
        try:
            connection.request("GET", path, headers={"Host": "shop.localhost"})
            response = connection.getresponse()
            body = response.read()
        except http.client.HTTPException as error:
            raise OSError(error) from None
    if response.status != 200:
        raise OSError(f"{path}: {response.status} {body[:200]}")
    return json.loads(body)


class Customers(threading.Thread):
    """Orders, cancels, and finishes jobs. `done` has the time at which each request was acknowledged, or NEVER."""

    def __init__(self, address, seed):
        super().__init__(daemon=True)
        self.address = address
        self.rng = random.Random(seed)
        self.done = {"order": {}, "cancel": {}, "work": {}}
        self.is_stopped = threading.Event()

    def send(self, kind, number):
        self.done[kind][number] = NEVER
        with suppress(OSError):
            visit(self.address, f"/{kind}/{number}")
            self.done[kind][number] = time.time()

    def run(self):
        while not self.is_stopped.wait(0.5):
            self.send("order", len(self.done["order"]))
            kind = self.rng.choice(("cancel", "work"))
            # Some orders are cancelled at once, and others after their rows have left the site.
            number = self.rng.choice(list(self.done["order"])[-self.rng.choice((2, 1_000)) :])
            if self.done["order"][number] != NEVER and number not in self.done[kind] and number % 3:
                self.send(kind, number)

    def before(self, kind, time_s):
        return {number for number, done_s in list(self.done[kind].items()) if done_s < time_s}


def promised(site):
    """Return the time before which `loggos backup` says that nothing would be lost, by kind of data. It is 0 if unknown."""
    asked_s = time.time()
    status = json.loads(site.cli("backup", "--json"))
    rows = [*({"kind": "postgres", **row} for row in status["databases"]), *status.get("data", ())]
    return {row["kind"]: 0 if row["lost_ms"] is None else asked_s - row["lost_ms"] / 1000 for row in rows}


def start(machine, *flags):
    provide_environment(Layout(machine.runner_directory))
    started = machine.start("init", *flags, **PASSPHRASE)
    first_port = int(started["zookeeper"].rpartition(":")[2]) - ports.ZOOKEEPER
    return started, f"127.0.0.1:{first_port + ports.PROXY}"


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_a_restore_has_what_was_promised_and_fits_together(tmp_path, seed):
    project = shutil.copytree(Path(__file__).with_name("shop"), tmp_path / "shop")
    store = str(tmp_path / "store")
    with machine_at(tmp_path / "first") as first:
        started, address = start(first)
        site = Site(started["profile"])
        fleet = RunningFleet([started | {"fleet": "", "proxy": ""}], started["profile"])
        fleet.command_s = DEADLINE_S
        with fleet.api:
            fleet.cli("fleet", "init", "--name", "shop", "--host", "shop.localhost", cwd=project)
            fleet.cli("fleet", "apply", cwd=project)
        visit(address, "/install")
        customers = Customers(address, seed)
        customers.start()
        wait_for(lambda: len(customers.before("order", NEVER)) > 3, "orders before the first backup")
        site.cli("backup", "schedule", store)
        scheduled_s = time.time()
        wait_for(lambda: promised(site)["postgres"] > scheduled_s + 5, "commits follow the backup", DEADLINE_S, poll_s=5)
        time.sleep(random.Random(seed).uniform(0, CYCLE_S))
        until = promised(site)
        print(site.cli("backup"))
        first.erase()
        customers.is_stopped.set()
        customers.join()

    with machine_at(tmp_path / "second") as second:
        _, address = start(second, "--restore", store)
        print(second.errors.read_text())

        def read_state():
            with suppress(OSError):
                return visit(address, "/state")

        state = {name: set(values) for name, values in wait_for(read_state, "the shop", DEADLINE_S, poll_s=2).items()}
        visit(address, "/order/1000000")
        assert 1_000_000 in visit(address, "/state")["rows"]

    cancelled = customers.done["cancel"].keys()
    worked = customers.done["work"].keys()
    assert state["rows"] <= state["uploads"], "no row lacks its upload"
    assert state["rows"] - worked <= state["jobs"], "no row lacks its job"
    assert state["journal"] <= state["uploads"], "nor does a row of SQLite"
    assert state["integrity"] == {"ok"}
    assert min(until["files"], until["redis"]) > scheduled_s, "uploads and jobs leave the site as commits do"
    assert customers.before("order", until["volume"]), "the volume has a copy"
    assert state["rows"] >= customers.before("order", until["postgres"]) - cancelled
    assert state["rows"].isdisjoint(customers.before("cancel", until["postgres"]))
    assert state["uploads"] >= customers.before("order", until["files"]) - cancelled
    assert state["jobs"] >= customers.before("order", until["redis"]) - worked
    assert state["jobs"].isdisjoint(customers.before("work", until["redis"]))
    assert state["journal"] >= customers.before("order", until["volume"]) - cancelled
