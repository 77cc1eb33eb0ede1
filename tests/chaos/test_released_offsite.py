"""What 0.23.0 is the first to write opens after an upgrade and after a disaster: Redis, off-site WAL, artifacts and logs."""

import json
import shutil
import time

import pytest

from loggos.backups.repository.repository import Repository
from loggos.backups.repository.tail import tail_files
from loggos.security.log_topics import log_topic
from tests.backups.offsite.kit import Site
from tests.chaos.releases import ROOT, released
from tests.chaos.test_released_site import PASSPHRASE, running_node
from tests.cli.kit import DEADLINE_S, loggos
from tests.databases.postgres.kit import needs_postgres, query, url_of
from tests.databases.redis.group import needs_redis
from tests.fleet.code.projects import write_files, write_wheel
from tests.reserved_ports import reserved_base
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.timeout(1_800), needs_postgres, needs_redis]

FLEET_FILE = """
[application]
name = "shop"
build = "python -c 'import uuid; print(uuid.uuid4())' > id"

[postgres.db]
cpu = 1

[redis.jobs]

[service.web]
command = "sleep 3600"
healthy_after = "0s"
uses = ["db", "jobs"]

[task.report]
command = "sh report.sh"
cron = "30 2 29 2 *"
"""
REPORT = 'echo "report $LOGGOS_TASK of build $(cat id) with tiny $(tiny)"'


class Shop:
    """The application on a running node."""

    def __init__(self, fleet):
        self._fleet = fleet
        for name in ("shop.db", "shop.jobs"):
            wait_for(lambda name=name: fleet.tasks(name, "ready"), name, 2 * DEADLINE_S, poll_s=0.5)
        self._url = url_of(fleet)

    def _redis(self, *words):
        return self._fleet.cli("fleet", "exec", "shop.jobs", "--", "redis-cli", "-e", *words).stdout.split()

    def store(self, word):
        query(self._url, f"CREATE TABLE IF NOT EXISTS words (word text); INSERT INTO words VALUES ('{word}')")
        self._redis("rpush", "words", word)

    def rows(self):
        return {word for (word,) in query(self._url, "SELECT word FROM words")}

    def queue(self):
        return self._redis("lrange", "words", "0", "-1")

    def await_offsite(self):
        """Wait until the cluster promises that a disaster loses none of the commits so far."""
        committed_ms = time.time_ns() // 1_000_000
        site = Site(self._fleet.environment["LOGGOS_PROFILE"])

        def is_safe():
            self._fleet.cli("db", "psql", "shop.db", "--admin", "--", "-c", "SELECT txid_current(), pg_switch_wal()")
            loss = site.loss("shop.db")
            return loss is not None and loss.safe_ms > committed_ms

        wait_for(is_safe, "the commits are in the store", DEADLINE_S, poll_s=3)

    def report(self):
        """Run the task, and return its line, which shows its build and its Python environment."""
        output = self._fleet.cli("fleet", "start", "shop.report").stdout
        (line,) = [each for each in output.splitlines() if each.startswith("report ")]
        return line

    def stamped_reports(self):
        lines = map(json.loads, self._fleet.cli("fleet", "logs", "shop", "--grep", "of build", "--json").stdout.splitlines())
        return [(line["time"], line["text"]) for line in lines]

    def reports_in_topic(self, awaited):
        """Return the task's lines in the application's log topic, once the line `awaited` is among them."""

        def read():
            tail = self._fleet.cli("topic", "tail", log_topic("shop"), "--from", "earliest", "--quiet", "2", check=False)
            texts = [json.loads(record)["text"] for record in tail.stdout.splitlines()]
            return awaited in texts and [text for text in texts if text.startswith("report ")]

        return wait_for(read, "the line in the topic", poll_s=1)


def artifacts_of(report):
    return report.partition(" of ")[2]


def restore(store, data):
    loggos("restore", str(store), f"--data={data}", "--nodes=1", **PASSPHRASE)
    return data


def test_the_data_of_the_release_opens_after_an_upgrade_and_after_a_disaster(tmp_path):
    base_port = reserved_base(1)
    store = tmp_path / "store"
    index = write_wheel(tmp_path / "index", "tiny", "1.0").parent
    requirements = f"--no-index\n--find-links {index}\ntiny\n"
    project = write_files(tmp_path / "shop", {"fleet.toml": FLEET_FILE, "report.sh": REPORT, "requirements.txt": requirements})
    with running_node(released(tmp_path / "released", "a7fb2078"), tmp_path / "data", base_port) as fleet:
        fleet.cli("fleet", "apply", f"--timeout={DEADLINE_S}", cwd=project)
        shop = Shop(fleet)
        first = shop.report()
        assert first.endswith("with tiny 1.0")
        shop.store("saved")
        fleet.cli("backup", "schedule", str(store), "--every", "30d", "--drill-every", "off")
        fleet.cli("backup", "schedule", "run")
        shop.store("shipped")
        shop.await_offsite()
        assert shop.reports_in_topic(first) == [first]
        stamped = shop.stamped_reports()
    shutil.rmtree(index)  # so that only the stored environment has the package
    assert list(tail_files(Repository(str(store), passphrase=PASSPHRASE["LOGGOS_BACKUP_PASSPHRASE"])))
    after_disaster = restore(store, tmp_path / "after-disaster")

    with running_node(ROOT / "src", tmp_path / "data", base_port) as fleet:
        shop = Shop(fleet)
        assert shop.rows() == {"saved", "shipped"}
        assert shop.queue() == ["saved", "shipped"]
        assert shop.stamped_reports() == stamped != []
        second = shop.report()
        assert artifacts_of(second) == artifacts_of(first)
        assert shop.reports_in_topic(second) == [first, second], "the copying continues where the release stopped"
        fleet.cli("fleet", "restart", "shop.jobs")  # It may have started before the feature level rose, without an archive.
        shop.store("upgraded")
        fleet.call("db.flush", name="shop.jobs")
        shop.await_offsite()
        fleet.cli("backup", "verify", str(store))
    after_later_disaster = restore(store, tmp_path / "after-later-disaster")

    # The second restore replays WAL of both releases. The release has saved Redis only with its backup.
    words = ["saved", "shipped", "upgraded"]
    for data, rows, queue in (after_later_disaster, words, words), (after_disaster, words[:2], words[:1]):
        with running_node(ROOT / "src", data, base_port) as fleet:
            shop = Shop(fleet)
            assert shop.rows() == set(rows)
            assert shop.queue() == queue
            assert artifacts_of(shop.report()) == artifacts_of(first)
