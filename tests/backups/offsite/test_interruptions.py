"""A restore has what `loggos backup` promised, wherever an operation was when the last backup was taken.

At each step of an operation, the database is frozen and the cluster is backed up. Then the database's processes are killed. The
store is saved twice, each time with the promise of that moment: right after the backup, and once later commits have reached it.
At the end the cluster is gone, and each saved store is restored. The seed decides the order of the steps, the kind of each
backup, which processes die, and how many rows are written.
"""

import json
import random
import shutil
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil
import pytest

from loggos.backups.capture.session import BackupSession
from loggos.backups.capture.take_backup import take_backup
from loggos.backups.repository.repository import Repository
from loggos.client.admin_api import AdminError
from tests.backups.test_restored_fleet import PASSPHRASE, admin, running
from tests.cli.kit import loggos
from tests.databases.postgres.kit import NEW, OLD, apply, needs_postgres, needs_two_versions
from tests.databases.postgres.test_recovery import APPLICATION, explained, lose_volumes
from tests.scale import SCALE
from tests.waiting import wait_for

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.timeout(2_700), needs_postgres]
DATABASE = "shop.db"
BASE_BACKUP = "barman-cloud-backup "


def now_ms():
    return time.time_ns() // 1_000_000


def rows_of(fleet, name, sql="SELECT n FROM orders"):
    """Run SQL as the application, once the database takes it."""
    run = lambda: fleet.cli("db", "psql", name, "--", "-Atq", "--set=ON_ERROR_STOP=1", input=sql, check=False)
    done = wait_for(lambda: (done := run()).returncode == 0 and done, f"an answer of {name}", 500, poll_s=2)
    return set(map(int, done.stdout.split()))


def descendants(pid):
    """This reads only the process's own files, so that it is quick enough to catch a short step."""
    found = []
    for path in Path(f"/proc/{pid}/task").glob("*/children"):
        with suppress(OSError):
            found += map(int, path.read_text().split())
    return [each for child in found for each in (child, *descendants(child))]


def send(pids, number):
    for pid in pids:
        with suppress(psutil.NoSuchProcess):
            psutil.Process(pid).send_signal(number)


class Disaster(NamedTuple):
    """A saved store, and the rows that each database was promised to return with."""

    step: str
    store: Path
    promised: dict[str, set[int]]


class Run:
    def __init__(self, fleet, folder, seed):
        self.fleet = fleet
        self.folder = folder
        self.random = random.Random(seed)
        self.acknowledged_ms = {DATABASE: {}}  # by database and row
        self.disasters = []

    def write(self):
        written = self.acknowledged_ms[DATABASE]
        first = len(written)
        last = first + self.random.randrange(50)
        rows_of(self.fleet, DATABASE, f"INSERT INTO orders SELECT generate_series({first}, {last})")
        written |= dict.fromkeys(range(first, last + 1), now_ms())

    def promises(self):
        asked_ms = now_ms()
        rows = json.loads(self.fleet.cli("backup", "status", "--json").stdout)["databases"]
        safe_ms = {row["database"]: asked_ms - row["lost_ms"] for row in rows if row["lost_ms"] is not None}
        return {
            name: {row for row, wall_ms in written.items() if wall_ms <= safe_ms[name]}
            for name, written in self.acknowledged_ms.items()
            if name in safe_ms
        }

    def await_safety(self):
        is_safe = lambda: self.promises().get(DATABASE) == set(self.acknowledged_ms[DATABASE])
        wait_for(is_safe, "all commits leave the site", 500, poll_s=2)

    def save_store(self, step):
        promised = self.promises()
        copy = self.folder / f"store{len(self.disasters)}"
        for part in "backups", "wal", "":  # A manifest is written after its objects, so it is copied before them.
            with suppress(FileNotFoundError, shutil.Error):  # of a temporary file
                ignored = shutil.ignore_patterns(".*", "locks", "backups")
                shutil.copytree(self.folder / "store" / part, copy / part, ignore=ignored, dirs_exist_ok=True)
        self.disasters.append(Disaster(step, copy, promised))

    def back_up(self):
        if self.random.random() < 0.25:
            self.fleet.cli("backup", "schedule", "run", check=False)  # It warns if the database has no primary.
        else:
            repository = Repository(str(self.folder / "store"), passphrase=PASSPHRASE["LOGGOS_BACKUP_PASSPHRASE"])
            take_backup(BackupSession(admin(self.folder / "data/admin.profile"), is_interim=True), repository)

    def launchers(self, name=DATABASE):
        with suppress(AdminError):  # it does not exist yet
            return [task["pid"] for task in self.fleet.tasks(name) if task["pid"] and task["state"] != "ended"]
        return []

    def freeze_after(self, *words, name=DATABASE):
        """Stop a launcher once it has run a program with these words, and return it."""

        def find():
            for launcher in self.launchers(name):
                for pid in descendants(launcher):
                    with suppress(psutil.Error):
                        if all(word in " ".join(psutil.Process(pid).cmdline()) + " " for word in words):
                            return launcher, psutil.Process(pid)
            return None

        launcher, program = wait_for(find, f"the program {words}", 500, poll_s=0.005)
        if BASE_BACKUP in words:  # It needs the launcher to upload its WAL.
            wait_for(lambda: not program.is_running(), "the base backup's end", poll_s=0.002)
        send([launcher], signal.SIGSTOP)
        return [launcher]

    def freeze(self, launchers):
        send([pid for launcher in launchers for pid in (launcher, *descendants(launcher))], signal.SIGSTOP)
        return launchers

    def interrupt(self, step, frozen):
        trees = [[launcher, *descendants(launcher)] for launcher in frozen]
        try:
            self.back_up()
            self.save_store(f"{step}, at once")
        finally:
            killed = self.random.sample(trees, self.random.randint(1, len(trees)))
            for tree in trees:
                send(tree, signal.SIGKILL if tree in killed else signal.SIGCONT)


def upgrade(run, step):
    status = lambda: run.fleet.call("db.upgrade_status", name=DATABASE)
    run.fleet.cli("db", "upgrade", DATABASE, "--to", str(NEW), "--detach")
    if step == "rehearsing":
        frozen = run.freeze_after("pg_upgrade ", "/old ")
    elif step == "running pg_upgrade":
        frozen = run.freeze_after("pg_upgrade ", "/pgdata ")
    elif step == "taking the base backup":
        frozen = run.freeze_after(BASE_BACKUP)
    else:
        wait_for(lambda: status()["phase"] == step, step, 500, poll_s=0.02)
        frozen = run.freeze(run.launchers())
    run.interrupt(step, frozen)
    wait_for(lambda: status()["phase"] in ("done", "failed"), "the upgrade's end", 500, poll_s=1)
    assert (status()["phase"] == "done") == (step == "done")


PROGRAMS_OF_A_RESTORE = {"downloading": "barman-cloud-restore ", "replaying": "postgres -D", "backing up": BASE_BACKUP}


def recovery(run, step):
    run.fleet.call("db.flush", timeout_s=120, name=DATABASE)
    former = run.launchers()
    lose_volumes(run.fleet, DATABASE)
    wait_for(lambda: not set(former) & set(run.launchers()), "the former instance's end")
    run.interrupt(step, run.freeze_after(PROGRAMS_OF_A_RESTORE[step]))


def copy(run, step):
    name = f"shop.copy{len(run.disasters)}"
    run.acknowledged_ms[name] = dict.fromkeys(run.acknowledged_ms[DATABASE], 0)  # Any promise includes all of these.
    run.fleet.cli("db", "restore", DATABASE, "--as", name, "--detach")
    run.interrupt(step, run.freeze_after(PROGRAMS_OF_A_RESTORE[step], name=name))
    assert rows_of(run.fleet, name) == set(run.acknowledged_ms.pop(name))
    run.fleet.cli("fleet", "stop", name, "--remove", "--yes")
    run.fleet.cli("volume", "rm", name, "--yes")
    wait_for(lambda: run.fleet.cli("db", "delete-archive", name, "--yes", check=False).returncode == 0, poll_s=2)


def rotation(run, step):
    present = lambda: run.fleet.call("db.rotation", name=DATABASE)["step"]
    launchers = run.launchers()
    if step == "adding":
        run.freeze(launchers)
    run.fleet.call("db.rotate", name=DATABASE)
    wait_for(lambda: present() == step, step, poll_s=0.01)
    run.interrupt(step, run.freeze(launchers))
    wait_for(lambda: present() == "done", "the rotation's end", 500, poll_s=1)


def fail_over(run, step):
    def primary():
        view = json.loads(run.fleet.cli("db", "show", DATABASE, "--json", check=False).stdout)
        return next((each for each in view["instances"] if each["role"] == "primary"), None)

    former = wait_for(primary, "a primary")
    (pid,) = [task["pid"] for task in run.fleet.tasks(DATABASE, "ready") if task["node"] == former["node"]]
    others = [each for each in run.launchers() if each != pid]
    run.freeze([pid])
    if step != "the primary is silent":
        wait_for(lambda: (found := primary()) and found["timeline"] > former["timeline"], "the promotion")
    if step == "the successor has committed":
        run.write()
    run.interrupt(step, [pid, *run.freeze(others)])


OPERATIONS = {
    upgrade: ["rehearsing", "stopping", "running pg_upgrade", "taking the base backup"],
    recovery: list(PROGRAMS_OF_A_RESTORE),
    copy: list(PROGRAMS_OF_A_RESTORE),
    rotation: ["adding", "restarting", "retiring"],
    fail_over: ["the primary is silent", "a standby is promoted", "the successor has committed"],
}


@pytest.mark.parametrize("seed", range(SCALE))
@pytest.mark.parametrize("operation", [pytest.param(each, marks=[needs_two_versions] * (each is upgrade)) for each in OPERATIONS])
def test_a_restore_has_what_was_promised(tmp_path, operation, seed):
    replicas = 3 if operation is fail_over else 1
    with explained(running(tmp_path / "data", nodes=replicas, **PASSPHRASE)) as fleet:
        run = Run(fleet, tmp_path, seed)
        keys = f'version = {OLD}\nreplicas = {replicas}\nsettings.archive_timeout = "5s"\n'
        apply(fleet, tmp_path, APPLICATION.format("db") + keys)
        rows_of(fleet, DATABASE, "CREATE TABLE orders (n int)")
        fleet.cli("backup", "schedule", str(tmp_path / "store"), "--drill-every", "off")
        steps = run.random.sample(OPERATIONS[operation], len(OPERATIONS[operation]))
        if operation is upgrade:
            steps.append("done")  # after which there is no later version
        for step in steps:
            run.write()
            operation(run, step)
            run.write()
            run.await_safety()
            run.save_store(f"{step}, after later commits")
            fleet.ready(DATABASE, replicas)

    for disaster in run.disasters:
        print(disaster.step, {name: len(rows) for name, rows in disaster.promised.items()})
        data = disaster.store.with_suffix(".restored")
        loggos("restore", str(disaster.store), f"--data={data}", "--nodes=1", **PASSPHRASE)
        with explained(running(data, **PASSPHRASE)) as fleet:
            rows_of(fleet, DATABASE)  # It must return even if nothing was promised.
            for name, rows in disaster.promised.items():
                assert rows_of(fleet, name) >= rows, f"{name}, interrupted at: {disaster.step}"
        shutil.rmtree(data)
