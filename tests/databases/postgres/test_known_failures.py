"""Failures that users of Patroni and CloudNativePG have reported, replayed on one database with three replicas."""

import subprocess
import uuid
from contextlib import closing, suppress
from pathlib import Path

import msgspec
import psutil
import psycopg
import pytest

from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.connection import admin_addresses
from loggos.client.admin_api import AdminClient
from loggos.databases.postgres.instance.instance import Instance
from loggos.fleet.managed.postgres.names import INSTANCE_FILE, SUPERUSER
from loggos.fleet.managed.views import PAGE, PRIMARY, STANDBY, SYNC_STANDBY, DatabaseList
from tests.databases.postgres.failovers import suspended
from tests.databases.postgres.kit import SHOP, apply, needs_postgres, query, url_of
from tests.fleet.running import is_alive, running_fleet
from tests.live_processes import with_word
from tests.waiting import WaitedTooLong, wait_for

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.timeout(1_200), needs_postgres]


def fleet_file(replicas=3, connections=100):
    settings = f'max_connections = {connections}, wal_keep_size = "48MB", max_slot_wal_keep_size = "48MB"'
    return f"{SHOP}replicas = {replicas}\nsettings = {{ {settings} }}"


class Replica:
    """One task of the database."""

    def __init__(self, pid):
        self.launcher = psutil.Process(pid)
        variables = self.launcher.environ()
        instance = msgspec.json.decode(Path(variables["LOGGOS_SECRETS"], INSTANCE_FILE).read_bytes(), type=Instance)
        self.number = instance.replica
        self.lock_file = Path(variables["LOGGOS_VOLUME_DATA"], "pgdata/postmaster.pid")
        self._url = f"postgresql://{SUPERUSER}:{instance.passwords[SUPERUSER]}@127.0.0.1:{variables['PORT']}/app"

    @property
    def postmaster(self):
        return psutil.Process(int(self.lock_file.read_text().split()[0]))

    def backend(self, kind):
        ((pid,),) = wait_for(lambda: self.sql(f"SELECT pid FROM pg_stat_activity WHERE backend_type = '{kind}'"), kind)
        return psutil.Process(pid)

    def sql(self, text):
        """Return the rows, or None if the instance is not available."""
        unavailable = (psycopg.OperationalError, psycopg.InternalError)
        with suppress(*unavailable), psycopg.connect(self._url, autocommit=True, connect_timeout=10) as connection:
            cursor = connection.execute(text)
            return cursor.fetchall() if cursor.description else []
        return None


class Database:
    def __init__(self, fleet):
        self.fleet = fleet
        self.url = url_of(fleet)
        self._admin = AdminClient(admin_addresses(ClusterChoice(fleet.hosts), None), None)

    def view(self):
        return msgspec.convert(self._admin.read_page(PAGE), DatabaseList).databases[0]

    def replicas(self):
        with suppress(psutil.Error, OSError, KeyError):  # a task is restarting
            return {each.number: each for each in (Replica(task["pid"]) for task in self.fleet.tasks("shop.db", "ready"))}
        return {}

    def having(self, role):
        def find():
            return next((self.replicas().get(each.replica) for each in self.view().instances if each.role == role), None)

        return wait_for(find, role)

    def commit(self):
        """Commit a row through the stable address, and return the query that finds it."""
        mark = uuid.uuid4()

        def insert():
            with suppress(psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction):
                return query(self.url, f"INSERT INTO marks VALUES ('{mark}') RETURNING 1")
            return None

        wait_for(insert, "a commit", poll_s=1)
        return f"SELECT 1 FROM marks WHERE mark = '{mark}'"

    def await_everywhere(self, sql):
        def is_everywhere():
            view = self.view()
            return view.state == "ready" and sum(bool(each.sql(sql)) for each in self.replicas().values()) == len(view.instances)

        try:
            wait_for(is_everywhere, f"a row on every replica from {sql}", poll_s=1)
        except WaitedTooLong:
            print(self.view(), self.fleet.cli("fleet", "logs", "shop.db", check=False).stdout)
            raise


@pytest.fixture(scope="module")
def fleet(tmp_path_factory):
    with running_fleet(3) as running:
        apply(running, tmp_path_factory.mktemp("shop"), fleet_file())
        query(url_of(running), "CREATE TABLE marks (mark text)")
        yield running


@pytest.fixture
def database(fleet):
    """After each test, every replica must have a commit from before it, and one from after it."""
    database = Database(fleet)
    before = database.commit()
    database.await_everywhere(before)
    yield database
    database.await_everywhere(f"{before} INTERSECT {database.commit()}")


def await_exit(process):
    wait_for(lambda: not is_alive(process), f"the exit of {process}")


def limit_files(process, size):
    with suppress(psutil.NoSuchProcess):
        owner = {"user": process.uids().real, "group": process.gids().real}
        subprocess.run(["prlimit", f"--pid={process.pid}", f"--fsize={size}:"], check=False, **owner)


def test_a_killed_backend(database):
    """https://github.com/patroni/patroni/issues/2841"""
    checkpointer = database.having(PRIMARY).backend("checkpointer")
    with closing(psycopg.connect(database.url)) as connection:
        psutil.Process(connection.info.backend_pid).kill()
    await_exit(checkpointer)


def test_a_busy_backend_does_not_outlive_its_postmaster(database):
    """https://github.com/patroni/patroni/issues/1733"""
    primary = database.having(PRIMARY)
    with closing(psycopg.connect(database.url)) as connection:
        backend = psutil.Process(connection.info.backend_pid)
        connection.pgconn.send_query(b"DO 'BEGIN LOOP END LOOP; END'")
        wait_for(lambda: primary.sql(f"SELECT 1 FROM pg_stat_activity WHERE pid = {backend.pid} AND state = 'active'"))
        primary.postmaster.kill()
        await_exit(backend)


def test_sigterm_to_the_postmaster_does_not_start_an_endless_shutdown(database):
    """https://github.com/patroni/patroni/issues/1175"""
    postmaster = database.having(PRIMARY).postmaster
    postmaster.terminate()
    await_exit(postmaster)


def test_an_empty_lock_file_after_a_crash(database):
    """https://github.com/patroni/patroni/issues/3115, which is about the socket's lock file."""
    standby = database.having(STANDBY)
    processes = [standby.postmaster, *standby.launcher.children(), standby.launcher]
    with suspended(processes):
        standby.lock_file.write_text("")
        for process in processes:
            process.kill()


def test_a_switchover_ends_an_open_transaction(database):
    """https://github.com/patroni/patroni/issues/1235: clients stayed with the former primary."""
    with closing(psycopg.connect(database.url)) as connection:
        connection.execute("LOCK marks; DELETE FROM marks")
        database.fleet.cli("db", "switchover", "shop.db")
        with pytest.raises(psycopg.OperationalError):
            connection.commit()
    assert query(database.url, "SELECT pg_is_in_recovery()") == [(False,)]


def test_a_switchover_does_not_wait_for_a_hanging_archiver(database):
    """https://github.com/patroni/patroni/issues/1905"""
    with suspended([database.having(PRIMARY).backend("archiver")]):
        database.fleet.cli("db", "switchover", "shop.db")
        database.commit()


def test_a_standby_whose_slot_was_invalidated_returns(database):
    """https://github.com/patroni/patroni/issues/3641"""
    primary, standby = database.having(PRIMARY), database.having(STANDBY)

    def write_segment():
        database.commit()
        primary.sql("SELECT pg_switch_wal(); CHECKPOINT")

    with suspended([standby.backend("walreceiver")]):
        write_segment()
        ((needed,),) = primary.sql("SELECT pg_walfile_name(pg_current_wal_lsn())")
        for _ in range(4):
            write_segment()
        kept = f"SELECT 1 FROM pg_ls_waldir() WHERE name = '{needed}'"
        wait_for(lambda: primary.sql("CHECKPOINT") == primary.sql(kept) == [], poll_s=1)
    database.await_everywhere(database.commit())
    assert primary.sql(f"SELECT active FROM pg_replication_slots WHERE slot_name = 'replica_{standby.number}'") == [(True,)]
    assert query(database.url, "SHOW tcp_user_timeout") == [("0",)]


def test_a_primary_that_cannot_write_yields_to_the_synchronous_standby(database):
    """https://github.com/patroni/patroni/issues/2819. A limit on the size of files stands in for the full disk."""
    primary, successor = database.having(PRIMARY), database.having(SYNC_STANDBY)
    (patroni,) = with_word(primary.launcher.children(), "patroni.yml")
    for process in patroni, primary.postmaster, *primary.postmaster.children():
        limit_files(process, 100_000)
    assert primary.sql("SELECT pg_logical_emit_message(true, '', repeat('x', 200000))") is None
    wait_for(lambda: successor.sql("SELECT 1 WHERE NOT pg_is_in_recovery()"), "the promotion", poll_s=1)
    database.commit()
    for process in primary.launcher.parent().children(recursive=True):
        limit_files(process, "unlimited")


def test_a_lower_max_connections_reaches_every_replica(database, tmp_path):
    """https://github.com/cloudnative-pg/cloudnative-pg/issues/7295"""
    apply(database.fleet, tmp_path, fleet_file(connections=50))
    database.await_everywhere("SELECT 1 WHERE current_setting('max_connections') = '50'")


def test_db_show_names_a_way_out_when_only_the_asynchronous_standby_is_left(database):
    """https://github.com/patroni/patroni/issues/2182"""
    fleet = database.fleet
    primary, synchronous, survivor = map(database.having, (PRIMARY, SYNC_STANDBY, STANDBY))
    ((segment,),) = primary.sql("SELECT pg_walfile_name(pg_switch_wal())")
    wait_for(lambda: primary.sql(f"SELECT 1 FROM pg_stat_archiver WHERE last_archived_wal >= '{segment}'"), poll_s=1)
    processes = [process for each in (primary, synchronous) for process in each.launcher.parent().children(recursive=True)]
    with suspended(processes):
        for each in primary, synchronous:
            fleet.cli("volume", "rm", f"shop.db/{each.number}", "--start-empty", "--yes")
        for process in processes:
            with suppress(psutil.NoSuchProcess):
                process.kill()
    wait_for(lambda: database.view().failover_obstacle, poll_s=1)
    assert "`loggos volume rm shop.db --start-empty`" in " ".join(fleet.cli("db", "show", "shop.db").stdout.split())
    assert survivor.sql("SELECT pg_is_in_recovery()") != [(False,)]
    fleet.cli("volume", "rm", "shop.db", "--start-empty", "--yes")


def test_a_database_shrinks_to_a_replica_that_is_behind(database, tmp_path):
    """https://github.com/patroni/patroni/issues/3327: the last replica was not eligible. This test must be the last."""
    if database.having(PRIMARY).number == 0:
        database.fleet.cli("db", "switchover", "shop.db")
        database.await_everywhere(database.commit())
    first = database.replicas()[0]
    with suspended([first.backend("walreceiver"), *first.launcher.children()]):
        wait_for(lambda: sorted(database.replicas()) == [1, 2], poll_s=1)
        missed = database.commit()
        (tmp_path / "fleet.toml").write_text(fleet_file(replicas=1, connections=50))
        database.fleet.cli("fleet", "apply", "--detach", cwd=tmp_path)
        wait_for(lambda: database.fleet.tasks("shop.db", "stopping"))
        assert sorted(database.replicas()) == [1, 2]
    wait_for(lambda: len(database.view().instances) == 1, poll_s=1)
    database.await_everywhere(missed)
