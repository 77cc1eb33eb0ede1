"""Changes to a real database, each made while a writer commits through the stable address."""

import itertools
import json
import subprocess
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import psycopg

from loggos.fleet.runner.layout import Layout
from tests.chaos.volumes import fill
from tests.databases.postgres.kit import SHOP, apply
from tests.waiting import wait_for

NAME = "shop.db"
DISK_MIB = 1_200
RESUME_S = 300  # a fail-over or a recovery takes under a minute on an idle machine
COMMITS = 5
SETTINGS = {"work_mem": ('"4MB"', '"8MB"'), "max_connections": (50, 100, 120), "wal_level": ('"replica"', '"logical"')}
WRITE_SEGMENT = "SELECT pg_logical_emit_message(true, 'ballast', repeat('x', 16 << 20))"
EXTENSIONS = ("pg_trgm", "hstore", "pg_buffercache")


@contextmanager
def small_disks(fleet):
    """Give each node's volumes a small file system, and yield the folders by node."""
    folders = {node["id"]: Layout(Path(node["data"]).with_name(f"runner{node['id']}")).volumes for node in fleet.cluster.nodes}
    try:
        for folder in folders.values():
            wait_for(folder.with_name("downloads").exists, "the runner's folders")
            folder.mkdir(0o711, exist_ok=True)
            mode = folder.stat().st_mode & 0o777
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m,mode={mode:o}", "tmpfs", folder], check=True)
        yield folders
    finally:
        for folder in folders.values():
            subprocess.run(["umount", "--lazy", folder], check=False)


class Writer:
    """Commits numbered rows with the URL of the application's newest replica, and remembers those that were acknowledged."""

    def __init__(self, fleet):
        self._fleet = fleet
        self._rows = itertools.count()
        self._is_over = threading.Event()
        self.turn = threading.Lock()  # holding it keeps the writer between two commits
        self.acknowledged = []

    def connect(self):
        tasks = self._fleet.tasks("shop.web", "ready")
        with suppress(psutil.Error, KeyError, IndexError):
            url = psutil.Process(tasks[-1]["pid"]).environ()["DATABASE_URL"]
            return psycopg.connect(url, autocommit=True, connect_timeout=10)
        raise psycopg.OperationalError("the application has no replica")

    def query(self, sql):
        """Return the rows, or None after an error."""
        with suppress(psycopg.Error), self.connect() as connection:
            cursor = connection.execute(sql)
            return cursor.fetchall() if cursor.description else [()]
        return None

    def _write(self):
        while not self._is_over.wait(0.5):
            with suppress(psycopg.Error), self.connect() as connection:
                while not self._is_over.wait(0.1):
                    with self.turn:
                        row = next(self._rows)
                        connection.execute("INSERT INTO commits VALUES (%s)", [row])
                        self.acknowledged.append(row)

    @contextmanager
    def running(self):
        wait_for(lambda: self.query("CREATE TABLE IF NOT EXISTS commits (id int PRIMARY KEY)"), "the table", poll_s=1)
        threading.Thread(target=self._write, daemon=True).start()
        try:
            yield self
        finally:
            self._is_over.set()


class Walk:
    """Each method of CHANGES makes one change, with details that it draws from `random`."""

    def __init__(self, fleet, folder, disks, random):
        self.fleet = fleet
        self.writer = Writer(fleet)
        self._folder = folder
        self._disks = disks
        self._random = random
        self._counts = itertools.cycle(random.sample((1, 2, 3), 3))
        self._keys = {"replicas": next(self._counts), "memory": '"512MiB"', "size": '"512MiB"', "extensions": []}
        self._settings = {}
        self._apply()

    def _apply(self):
        lines = [f"{key} = {value}" for key, value in self._keys.items()]
        lines += [f"settings.{key} = {value}" for key, value in self._settings.items()]
        print(*lines, sep="; ", flush=True)
        apply(self.fleet, self._folder, SHOP + "\n".join(lines))

    def _another(self, present, choices):
        return self._random.choice([each for each in choices if each != present])

    def _change(self, key, *choices):
        self._keys[key] = self._another(self._keys[key], choices)
        self._apply()

    def view(self):
        return json.loads(self.fleet.cli("db", "show", NAME, "--json", check=False).stdout or "{}")

    def _primary_node(self):
        nodes = lambda: [each["node"] for each in self.view().get("instances", ()) if each["role"] == "primary"]
        return wait_for(nodes, "a primary", poll_s=1)[0]

    def problems(self):
        """Return what `loggos status` says about the database."""
        listed = json.loads(self.fleet.cli("status", "--json", check=False).stdout or "{}").get("problems", ())
        every = [each for problem in listed for each in (problem, *problem.get("consequences", ()))]
        return [each["kind"] for each in every if each["subject"] == NAME]

    def _has_resumed(self):
        count = len(self.writer.acknowledged)
        return lambda: len(self.writer.acknowledged) >= count + COMMITS

    def await_writes_or_problem(self):
        has_resumed = self._has_resumed()
        print(wait_for(lambda: has_resumed() or self.problems(), "commits, or a problem", RESUME_S, poll_s=1), flush=True)

    def check(self):
        """Without a fault, writes must resume, the database must be whole, and it must have every acknowledged row."""
        wait_for(self._has_resumed(), "further commits", RESUME_S)

        def is_whole():
            view = self.view()
            return view.get("state") == "ready" and len(view["instances"]) == self._keys["replicas"]

        wait_for(is_whole, "a database that is ready", RESUME_S, poll_s=1)
        acknowledged = set(self.writer.acknowledged)
        rows = wait_for(lambda: self.writer.query("SELECT id FROM commits"), "the rows", RESUME_S, poll_s=1)
        assert not acknowledged - {row for (row,) in rows}

    def _await_value(self, sql, value):
        wait_for(lambda: self.writer.query(sql) == [(value,)], f"{value} from {sql}", RESUME_S, poll_s=1)

    def replicas(self):
        self._change("replicas", next(self._counts))

    def memory(self):
        self._change("memory", '"384MiB"', '"512MiB"', '"640MiB"')
        self._await_value("SHOW shared_buffers", f"{int(self._keys['memory'][1:4]) // 4}MB")

    def size(self):
        self._change("size", '"384MiB"', '"512MiB"', '"768MiB"')
        self._await_value("SHOW max_slot_wal_keep_size", f"{int(self._keys['size'][1:4]) // 4}MB")

    def settings(self):
        name = self._random.choice(sorted(SETTINGS))
        self._settings[name] = value = self._another(self._settings.get(name), SETTINGS[name])
        self._apply()
        self._await_value(f"SHOW {name}", str(value).strip('"'))

    def extensions(self):
        name = self._random.choice(EXTENSIONS)
        self._keys["extensions"] = sorted({name}.symmetric_difference(self._keys["extensions"]))
        self._apply()
        if name in self._keys["extensions"]:
            self._await_value(f"SELECT extname FROM pg_extension WHERE extname = '{name}'", name)

    def rotation(self):
        done = self.fleet.cli("db", "rotate", NAME, check=False)  # An instance may still be starting after an earlier step.
        assert done.returncode == 0 or "does not respond. Rotate again" in " ".join(done.stderr.split()), done.stderr

    def restart(self):
        self.fleet.cli("fleet", "restart", NAME)

    def crash(self):
        """The primary's machine fails, and returns."""
        self.fleet.cluster.faults.kill_host(self._primary_node())
        self.await_writes_or_problem()
        self.fleet.cluster.faults.heal()

    def full_volume(self):
        """The primary's disk has no room for its WAL, until someone frees some."""
        filler = self._disks[self._primary_node()] / ".filler"
        fill(filler)
        assert not all(self.writer.query(WRITE_SEGMENT) for _ in range(DISK_MIB // 16))
        self.await_writes_or_problem()
        filler.unlink()

    def restore(self):
        """A copy has all that was acknowledged before it was asked for."""
        acknowledged = set(self.writer.acknowledged)
        self.fleet.cli("db", "restore", NAME, "--as", "copy", "--replicas", "1")
        rows = self.fleet.cli("db", "psql", "shop.copy", "--", "-Atc", "SELECT id FROM commits").stdout
        assert not acknowledged - set(map(int, rows.split()))
        self.fleet.cli("fleet", "stop", "shop.copy", "--remove", "--yes")
        self.fleet.cli("volume", "rm", "shop.copy", "--yes")
        self.fleet.cli("db", "delete-archive", "shop.copy", "--yes")

    def recovery(self):
        """All volumes are lost just after the archive has caught up."""
        with self.writer.turn:
            self.fleet.call("db.flush", timeout_s=120, name=NAME)
            tasks = {each["id"] for each in self.fleet.tasks(NAME, "ready")}
            self.fleet.cli("volume", "rm", NAME, "--start-empty", "--yes")
            wait_for(lambda: tasks <= {each["id"] for each in self.fleet.tasks(NAME, "ended")}, "the instances' end", poll_s=1)


CHANGES = (
    Walk.replicas, Walk.replicas, Walk.replicas, Walk.memory, Walk.size, Walk.settings, Walk.extensions, Walk.rotation,
    Walk.restart, Walk.crash, Walk.full_volume, Walk.restore, Walk.recovery,
)  # fmt: skip
