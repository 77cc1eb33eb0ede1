"""A real database under a writer loses its machine once or twice, without a last backup."""

import threading
import time
from contextlib import suppress

import psutil
import psycopg
import pytest

from tests.backups.offsite.kit import PASSPHRASE, Site
from tests.backups.test_restored_fleet import machine_at
from tests.databases.postgres.kit import SHOP, apply, needs_postgres, query, url_of
from tests.fleet.running import RunningFleet
from tests.live_processes import with_word
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.full, needs_postgres]
DEADLINE_S = 300


def start(machine, *flags):
    started = machine.start("init", *flags, **PASSPHRASE)
    return Site(started["profile"]), RunningFleet([started | {"fleet": "", "proxy": ""}], started["profile"])


def write(url, acknowledged):
    with suppress(psycopg.OperationalError), psycopg.connect(url, autocommit=True) as connection:
        while True:
            [(number,)] = connection.execute("INSERT INTO orders DEFAULT VALUES RETURNING number")
            acknowledged[number] = time.time_ns() // 1_000_000
            time.sleep(0.1)


@pytest.mark.parametrize("disasters", [1, 2])
def test_every_commit_that_was_reported_as_safe_returns(tmp_path, disasters):
    store = str(tmp_path / "store")
    with machine_at(tmp_path / "first") as first:
        site, fleet = start(first)
        with fleet.api:
            site.cli("backup", "schedule", store, "--drill-every", "off")
            apply(fleet, tmp_path, SHOP + "replicas = 1\n")  # so no backup of the schedule has the database
            url = url_of(fleet)
        query(url, "CREATE TABLE orders (number serial)")
        acknowledged = {}
        writer = threading.Thread(target=write, args=(url, acknowledged), daemon=True)
        writer.start()
        wait_for(lambda: len(acknowledged) > 50, "commits")
        wanted_ms = time.time_ns() // 1_000_000
        worst_ms = 0

        def has_shipped():
            nonlocal worst_ms
            loss = site.loss("shop.db")
            worst_ms = max(worst_ms, (loss and loss.lost_ms) or 0)
            return loss and loss.safe_ms > wanted_ms and loss

        reported = wait_for(has_shipped, "the commits leave the site", DEADLINE_S)
        print(site.cli("backup"))
        first.erase()
        writer.join()

    with machine_at(tmp_path / "second") as second:
        site, fleet = start(second, "--restore", store)
        print(second.errors.read_text())
        with fleet.api:
            url = url_of(fleet)
        returned = {number for (number,) in query(url, "SELECT number FROM orders")}
        assert returned >= {number for number, wall_ms in acknowledged.items() if wall_ms <= reported.safe_ms}
        lost_ms = max(acknowledged.values()) - acknowledged[max(returned & acknowledged.keys())]
        print(f"lost {lost_ms / 1000:.1f} s of commits; the cluster had reported at most {worst_ms / 1000:.1f} s")
        if disasters == 1:
            return
        query(url, "INSERT INTO orders VALUES (-1)")
        wanted_ms = time.time_ns() // 1_000_000 + 3_000
        is_idle = lambda loss: loss and loss.lost_ms == 0 and loss.safe_ms > wanted_ms
        wait_for(lambda: is_idle(site.loss("shop.db")), "the idle database is wholly safe", DEADLINE_S)
        second.erase()

    with machine_at(tmp_path / "third") as third:
        _, fleet = start(third, "--restore", store)
        with fleet.api:
            assert {number for (number,) in query(url_of(fleet), "SELECT number FROM orders")} == {-1, *returned}


def test_a_commit_that_patroni_has_not_recorded_is_not_promised(tmp_path):
    with machine_at(tmp_path / "only") as machine:
        site, fleet = start(machine)
        with fleet.api:
            apply(fleet, tmp_path, SHOP + 'replicas = 1\nsettings.archive_timeout = "5s"\n')
            url = url_of(fleet)
            launcher = psutil.Process(fleet.ready("shop.db")[0]["pid"])
        site.cli("backup", "schedule", tmp_path / "store", "--drill-every", "off")
        wait_for(lambda: (loss := site.loss("shop.db")) and loss.lost_ms == 0, "the idle database is wholly safe", poll_s=1)
        (patroni,) = with_word(launcher.children(), "patroni.yml")
        with psycopg.connect(url, autocommit=True) as connection:
            patroni.suspend()
            try:
                connection.execute("CREATE TABLE orders ()")
                committed_ms = time.time_ns() // 1_000_000
                for _ in range(4):  # during which the monitor takes further samples
                    loss = site.loss("shop.db")
                    assert loss.lost_ms != 0 and loss.safe_ms < committed_ms
            finally:
                with suppress(psutil.NoSuchProcess):  # it was replaced
                    patroni.resume()
