"""The pooled address of a database, with Debian 13's PgBouncer."""

import os
import subprocess
import sys
import threading
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil
import psycopg
import pytest

from loggos.fleet.runner.pool_settings import SETTINGS_FILE
from tests.databases.postgres.failovers import FLEET_FILE, running_site
from tests.databases.postgres.kit import SHOP, apply, needs_postgres, query, url_of
from tests.databases.postgres.pgbouncer import drivers, needs_pgbouncer, pgbouncer_folder
from tests.databases.postgres.test_recovery import explained
from tests.fleet.running import running_fleet
from tests.skip_ledger import may_make_networks, may_mount
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.timeout(1_800), needs_postgres, needs_pgbouncer]

POOLED = "DATABASE_POOLED_URL"
RELEASE = """release = '''psql "$DATABASE_POOLED_URL" -c "CREATE TABLE IF NOT EXISTS pooled (id serial, driver text)" \
&& test "$DATABASE_POOLED_URL $DB_POOLED_ADDRESS" = "$DATABASE_URL $DB_ADDRESS" '''
[defaults]"""
WITH_POOL = SHOP.replace("[defaults]", RELEASE).replace("3600", "3601") + "pool = true\n"


def fleet_with_pgbouncer(*, secure=False):
    return explained(running_fleet(1, secure=secure, PATH=f"{pgbouncer_folder()}:{os.environ['PATH']}"))


class Clients:
    """The processes of pool_clients.py, and what they have reported."""

    def __init__(self, stack, folder):
        self._stack = stack
        self._busy = folder / "busy"
        self._lines = []
        self.count = 0

    def start(self, url, count):
        """Connect `count` clients of each of three drivers, and one of SQLAlchemy."""
        command = [sys.executable, "-P", Path(__file__).with_name("pool_clients.py"), url, str(count), self._busy.parent]
        variables = {**os.environ, "PYTHONPATH": str(drivers())}
        process = self._stack.enter_context(subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, text=True))
        self._stack.callback(process.kill)

        def read():
            with suppress(ValueError):  # The pipe has been closed.
                for line in process.stdout:
                    self._lines.append((process.pid, *line.split()))

        threading.Thread(target=read, daemon=True).start()
        self.count += 3 * count + 1
        wait_for(lambda: len(self.reports("connected")) == self.count, "all connections")
        return process

    def reports(self, kind, since=0):
        return [(pid, *rest) for pid, first, *rest in self._lines[since:] if first == kind]

    def await_commits(self):
        """Wait until every client has committed again."""
        since = len(self._lines)
        committers = lambda: {each[:3] for each in self.reports("committed", since)}
        wait_for(lambda: self.reports("failed") or len(committers()) == self.count, "a commit of every client", 300)
        assert self.reports("failed") == []

    @contextmanager
    def busy(self):
        self._busy.touch()
        self.await_commits()
        yield
        self.await_commits()
        self._busy.unlink()
        is_idle = lambda: len(self.reports("began")) == len(self.reports("committed")) + len(self.reports("failed"))
        wait_for(is_idle, "idle clients")
        assert self.reports("failed") == []

    def rows(self):
        return {int(row) for *_, row in self.reports("committed")}


def pgbouncers(fleet):
    runner = psutil.Process(fleet.ready("shop.db")[0]["pid"]).parents()[1]
    found = []
    for child in runner.children():
        with suppress(psutil.Error):
            found += [child] if child.cmdline()[-1:] == [SETTINGS_FILE] else []
    return found


def is_closed(session):
    with suppress(psycopg.Error):
        session.execute("")
    return session.closed


@pytest.mark.slow
@pytest.mark.parametrize("is_secured", [True, pytest.param(False, marks=pytest.mark.full)])
def test_a_pool_outlasts_releases_restarts_and_rotations(tmp_path, is_secured):
    with fleet_with_pgbouncer(secure=is_secured) as fleet, ExitStack() as stack:
        apply(fleet, tmp_path, SHOP)
        instance = fleet.ready("shop.db")[0]["pid"]
        assert pgbouncers(fleet) == [] and url_of(fleet, variable=POOLED) == url_of(fleet)
        apply(fleet, tmp_path, WITH_POOL)
        assert fleet.ready("shop.db")[0]["pid"] == instance
        (pgbouncer,) = wait_for(lambda: pgbouncers(fleet), "PgBouncer")
        assert pgbouncer.uids().real != 0
        url = url_of(fleet, variable=POOLED)
        own = "SELECT application_name, ssl FROM pg_stat_activity JOIN pg_stat_ssl USING (pid) WHERE pid = pg_backend_pid()"
        assert query(url, own) == [("shop.web pooled", is_secured)]
        with pytest.raises(psycopg.OperationalError, match="authentication failed"):
            psycopg.connect(url, password="wrong")
        if is_secured:
            authority = url_of(fleet, variable="DB_CA_FILE")
            psycopg.connect(url, sslmode="verify-full", sslrootcert=authority).close()

        fleet.cli("fleet", "exec", "shop.web", "--", "sh", "-c", f'test "${POOLED}" = "$DATABASE_URL"')

        clients = Clients(stack, tmp_path)
        process = clients.start(url, 50)
        with clients.busy():
            apply(fleet, tmp_path, WITH_POOL.replace("3601", "3602"))
            fleet.cli("fleet", "restart", "shop.db")
        assert clients.rows() == {row for (row,) in query(url, "SELECT id FROM pooled")}
        process.kill()

        fleet.cli("db", "rotate", "shop.db")
        former, url = url, url_of(fleet, variable=POOLED)
        assert query(url, "SELECT session_user, current_user") == [("app_a", "app")]
        assert pgbouncers(fleet) == [pgbouncer]
        with pytest.raises(psycopg.OperationalError):
            psycopg.connect(former)

        with psycopg.connect(url, autocommit=True) as leaked:
            fleet.cli("db", "rotate", "shop.db")
            wait_for(lambda: not pgbouncer.is_running(), "the end of the former login's connection")
            assert is_closed(leaked)
        assert query(url_of(fleet, variable=POOLED), "SELECT session_user") == [("app_b",)]

        # The replica that was given the address keeps it.
        apply(fleet, tmp_path, WITH_POOL.replace("3601", "3602").replace("pool = true", ""))
        assert query(url_of(fleet, variable=POOLED), "SELECT 1") == [(1,)]
        fleet.cli("fleet", "restart", "shop.web")
        wait_for(lambda: not pgbouncers(fleet), "the end of PgBouncer")


@pytest.mark.slow
def test_prepared_statements_follow_a_migration(tmp_path):
    with fleet_with_pgbouncer() as fleet:
        apply(fleet, tmp_path, WITH_POOL)
        direct, url = url_of(fleet), url_of(fleet, variable=POOLED)
        query(direct, "INSERT INTO pooled VALUES (5, 'x')")

        def read():
            with suppress(psycopg.Error), psycopg.connect(url, autocommit=True) as session:
                return session.execute("SELECT *, current_setting('TimeZone') FROM pooled", prepare=True).fetchone()

        with psycopg.connect(url, autocommit=True) as kept:
            checks = "SELECT sum(calls) > 1 FROM public.pg_stat_statements WHERE query ~ 'jsonb_object_agg'"
            psql = ("db", "psql", "shop.db", "--admin", "--", "-d", "postgres", "-Atc")
            is_watched = lambda: "t" in fleet.cli(*psql, checks).stdout
            wait_for(is_watched, "a look at the schema", poll_s=1)
            assert read() == (5, "x", "UTC")
            query(direct, "ALTER TABLE pooled ADD price int DEFAULT 7")
            wait_for(lambda: read() == (5, "x", 7, "UTC"), "the added column")
            query(direct, "ALTER ROLE app SET timezone = 'Europe/Paris'")
            wait_for(lambda: read() == (5, "x", 7, "Europe/Paris"), "the role's setting")
            assert not is_closed(kept)
            query(direct, "ALTER TABLE pooled ALTER price TYPE real")
            wait_for(lambda: is_closed(kept), "the end of a client that could misread the column")
        assert "jsonb_object_agg" not in fleet.cli("db", "show", "shop.db").stdout


@pytest.mark.full
def test_waits_are_a_resource_and_a_pool_that_hangs_is_replaced(tmp_path):
    with fleet_with_pgbouncer() as fleet, ExitStack() as stack:
        apply(fleet, tmp_path, WITH_POOL + "settings.max_connections = 25")
        url = url_of(fleet, variable=POOLED)
        sessions = [stack.enter_context(psycopg.connect(url)) for _ in range(14)]
        for session in sessions[:11]:  # half of the 22 that the application may have
            session.execute("SELECT 1")
        waiters = [threading.Thread(target=session.execute, args=("SELECT 1",)) for session in sessions[11:]]
        for waiter in waiters:
            waiter.start()

        def pool():
            return next((each for each in fleet.call("resources.current")["resources"] if each["kind"] == "pool"), {})

        wait_for(lambda: pool().get("wait", 0) >= 3 and pool().get("scarce_s"), "a scarce pool")
        assert (pool()["used"], pool()["limit"]) == (11, 11)
        assert query(url_of(fleet), "SELECT 1") == [(1,)]
        status = lambda: fleet.cli("status", check=False).stdout
        wait_for(lambda: "Transactions wait for the pool of shop.db" in status(), "the problem", 110, poll_s=2)
        for session in sessions[:11]:
            session.commit()
        for waiter in waiters:
            waiter.join()
        stack.close()
        wait_for(lambda: not pool().get("scarce_s"), "the end of the scarcity")

        (pgbouncer,) = pgbouncers(fleet)
        pgbouncer.suspend()
        with psycopg.connect(url, connect_timeout=180) as session:  # which waits at the listener
            assert session.execute("SELECT 1").fetchall() == [(1,)]
        assert not pgbouncer.is_running()


@pytest.mark.full
def test_a_thousand_clients_outlast_switchovers_and_the_primarys_machine(tmp_path):
    if not (may_make_networks() and may_mount()):
        pytest.skip("this user may not create network namespaces")
    with_pool = running_site(tmp_path, fleet_file=FLEET_FILE + "\npool = true", programs=str(pgbouncer_folder()))
    with with_pool as site, ExitStack() as stack:
        site.query(1, "CREATE TABLE pooled (id serial, driver text)")
        clients = Clients(stack, tmp_path)
        processes = {}
        for number, machine in site.machines.items():
            url = site.processes(number, "sleep 3600")[-1].environ()[POOLED]
            with machine.in_network():
                processes[number] = clients.start(url, 112)
        assert clients.count > 1_000
        with clients.busy():
            for _ in range(3):
                site.fail_over("switchover")
                clients.await_commits()
        names = Counter(name for (name,) in site.query(1, "SELECT application_name FROM pg_stat_activity"))
        assert 0 < names["shop.web pooled"] + names["pooled"] <= 48

        victim = site.machine_of("primary")
        processes[victim].kill()
        clients.count -= 3 * 112 + 1
        before = site.await_commits(1)
        with site.kill(victim):
            site.await_commits(1, lambda each: each.timeline > before.timeline)
            with clients.busy():
                pass
            assert clients.rows() <= {row for (row,) in site.query(victim % 3 + 1, "SELECT id FROM pooled")}
