"""Real disks that fill up. The problem names the cause, its remedy works as printed, and no acknowledged commit is lost."""

import json
import os
import re
import shlex
import shutil
import subprocess
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psycopg
import pytest

from loggos.base.disk_ladder import DiskLadder
from loggos.fleet.runner.layout import Layout
from tests.chaos.volumes import ext4_volume, fill, leave_bytes
from tests.databases.postgres.kit import SHOP, apply, needs_postgres, query, url_of
from tests.databases.postgres.test_recovery import Primary, explained, logs
from tests.fleet.agent.test_end_to_end import up
from tests.fleet.running import running_fleet
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.timeout(1_800), needs_postgres]

DISK_MIB = 1_500
DATABASE = "size = '640MiB'\nsettings.archive_timeout = '2s'\n"
PATIENCE_S = 200


class Site:
    """An application with a database, whose commits are remembered."""

    def __init__(self, fleet, disk=None):
        self.fleet = fleet
        self.disk = disk
        self.url = url_of(fleet)
        self.acknowledged = set()
        query(self.url, "CREATE TABLE orders (id serial)")

    def commits(self):
        with suppress(psycopg.Error):
            self.acknowledged.add(query(self.url, "INSERT INTO orders DEFAULT VALUES RETURNING id")[0][0])
            return True
        return False

    def check_reads(self):
        assert self.acknowledged and self.acknowledged <= {row[0] for row in query(self.url, "SELECT id FROM orders")}

    @property
    def ladder(self):
        _, used, free = shutil.disk_usage(self.disk)
        return DiskLadder.of(used + free)

    def problems(self):
        return json.JSONDecoder().raw_decode(self.fleet.cli("status", "--json", check=False).stdout)[0]["problems"]

    def until(self, check, what):
        return wait_for(check, what, PATIENCE_S, poll_s=1)

    def full_disk(self, *words):
        """Wait until the only problem is a full disk, whose largest part has these words, and return it."""

        def find():
            found = [each for each in self.problems() if not each["kind"].endswith("_pressure")]  # the machine may be busy
            print([(each["what"], each["cause"]) for each in found])
            largest = found[0]["cause"].partition("taken by ")[2].partition(", then")[0] if found else ""
            return [each["kind"] for each in found] == ["disk_full"] and all(word in largest for word in words) and found[0]

        return self.until(find, f"a disk that is full of {words}")

    def follow(self, problem):
        """Run the first command of a remedy, and return its output."""
        command = re.findall("`(.*?)`", problem["remedy"])[0]
        if command.startswith("loggos "):
            return self.fleet.cli(*shlex.split(command)[1:]).stdout
        return subprocess.run(command, shell=True, capture_output=True, text=True, check=True).stdout

    def recovers(self):
        self.until(lambda: not any(each["kind"].startswith("disk_") for each in self.problems()), "the problem's end")
        self.until(self.commits, "a commit")
        self.until(lambda: "shop.db: ready" in self.fleet.cli("db", "show", "shop.db", check=False).stdout, "a ready database")
        self.check_reads()


@pytest.fixture(scope="module")
def running():
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)  # for the database's user
        with ext4_volume(folder / "disk", DISK_MIB), up(folder / "disk/data", "--secure", "--no-console") as (_, _, fleet):
            apply(fleet, folder, SHOP + DATABASE)
            yield Site(fleet, folder / "disk")


@pytest.fixture
def site(running):
    assert running.commits()
    yield running
    print(logs(running.fleet, "shop.db")[-5_000:])


def test_a_table(site):
    primary = Primary(site.fleet, "shop.db")
    started = primary.sql("SELECT pg_postmaster_start_time()")
    query(site.url, 'CREATE TABLE "my scratch" (text text) WITH (fillfactor = 10)')  # which puts one row on each page
    with pytest.raises(psycopg.errors.AdminShutdown):
        query(site.url, f"""INSERT INTO "my scratch" SELECT repeat('x', 420) FROM generate_series(1, {DISK_MIB * 128})""")
    problem = site.full_disk("database shop.db", 'table public."my scratch"')
    with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
        query(site.url, "INSERT INTO orders DEFAULT VALUES")
    site.check_reads()
    segment = primary.sql("SELECT pg_walfile_name(pg_switch_wal())")
    site.until(lambda: segment in primary.archive.segments(primary.generation), "archived WAL")
    site.follow(problem)
    site.recovers()
    assert primary.sql("SELECT pg_postmaster_start_time()") == started


def test_a_foreign_file_that_takes_the_last_byte(site):
    foreign = site.disk / "foreign"
    site.until(lambda: list(site.disk.glob("data/*/agent/ballast")), "the ballast")
    leave_bytes(foreign, 1 << 20)
    fill(site.disk / "rest")
    problem = site.full_disk("files outside Loggos")
    assert f"\t{foreign}\n" in site.follow(problem)
    site.check_reads()
    assert not site.commits()
    site.fleet.cli(
        "db", "psql", "shop.db", "--admin", "--", "-c", "CREATE TABLE public.other ()", "-c", "DROP TABLE public.other"
    )
    assert "ready to accept" in logs(site.fleet, "shop.db")
    foreign.unlink()
    site.recovers()


def test_a_failed_statement_is_not_repeated_on_a_node_that_takes_no_tasks(site):
    foreign = site.disk / "foreign"
    leave_bytes(foreign, (site.ladder.tasks + site.ladder.freeing) // 2)
    site.until(lambda: "short of disk space" in site.fleet.cli("status", check=False).stdout, "a closed node")
    statements = ("-c", "INSERT INTO public.orders VALUES (-1)", "-c", "SELECT 1 / 0")
    assert "division by zero" in site.fleet.cli("db", "psql", "shop.db", "--admin", "--", *statements, check=False).stderr
    foreign.unlink()
    site.recovers()
    assert query(site.url, "SELECT count(*) FROM orders WHERE id = -1") == [(1,)]


@contextmanager
def squeezed(site):
    """Take the space above the reserve with files that count as several small parts, so that the largest part stays the same."""
    (tasks,) = site.disk.glob("data/*/tasks")
    excess = shutil.disk_usage(site.disk).free - (site.ladder.reserve + site.ladder.databases) // 2
    paths = [
        site.disk / "foreign",
        tasks / "0",
        tasks.with_name("logs") / "other",
        next(site.disk.glob("data/*/agent")) / "other",
    ]
    for path in paths:
        with path.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, excess // len(paths))
    try:
        yield
    finally:
        for path in paths:
            path.unlink(missing_ok=True)


def test_a_bucket(site, tmp_path):
    with (tmp_path / "video").open("wb") as file:
        file.truncate(400 << 20)
    site.fleet.cli("fs", "mkdir", "/media")
    site.fleet.cli("fs", "put", str(tmp_path / "video"), "/media/video")
    with squeezed(site):
        problem = site.full_disk("the bucket media")
        assert site.commits()
        site.follow(problem)
        site.recovers()


def test_a_topic(site):
    site.fleet.cli("topic", "create", "events", "--partitions", "1")
    site.fleet.cli("topic", "send", "events", input=("x" * (1 << 19) + "\n") * 800)
    with squeezed(site):
        site.follow(site.full_disk("the topic events"))
        site.recovers()


def test_builds(site):
    (cache,) = site.disk.glob("data/*/cache")
    (cache / "builds/earlier").mkdir(parents=True)
    with (cache / "builds/earlier/bundle").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, 400 << 20)
    with squeezed(site):
        site.follow(site.full_disk("builds"))
        site.recovers()


def test_wal_that_a_slot_retains(site):
    primary = Primary(site.fleet, "shop.db")
    primary.sql("ALTER SYSTEM SET max_slot_wal_keep_size = -1; SELECT pg_reload_conf()")
    primary.sql("SELECT pg_create_physical_replication_slot('forgotten', true)")
    while shutil.disk_usage(site.disk).free > site.ladder.databases:
        primary.sql("SELECT pg_logical_emit_message(true, 'test', 'x'); SELECT pg_switch_wal()")
    site.follow(site.full_disk("WAL that the replication slot forgotten retains"))
    site.recovers()


def test_a_primary_hands_over_to_a_standby_with_space_and_stops_if_no_standby_has_any(tmp_path):
    with ExitStack() as mounts, explained(running_fleet(2)) as fleet:
        disks = {node["id"]: Layout(Path(node["data"]).with_name(f"runner{node['id']}")).volumes for node in fleet.cluster.nodes}
        for folder in disks.values():
            wait_for(folder.with_name("downloads").exists, "the runner's folders")
            folder.mkdir(0o711, exist_ok=True)
            mounts.enter_context(ext4_volume(folder, DISK_MIB))
        apply(fleet, tmp_path, SHOP + "replicas = 2\nsize = '640MiB'\n")
        first = Primary(fleet, "shop.db")
        site = Site(fleet, disks[int(first.variables["LOGGOS_NODE"])])
        site.until(site.commits, "a commit")
        leave_bytes(site.disk / ".foreign", (site.ladder.databases + site.ladder.transactions) // 2)
        second = Primary(fleet, "shop.db", after=first.task)
        site.until(lambda: "all its standbys are full" in str(site.problems()), "the second primary's stop")
        assert not site.commits() and second.server.is_primary()
        site.check_reads()
        (site.disk / ".foreign").unlink()
        site.recovers()
