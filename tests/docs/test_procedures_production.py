"""docs/production.md from top to bottom, under load. `-s` prints each command, and the requests that failed in each chapter."""

import json
import re
import shutil
import ssl
import time
from contextlib import ExitStack

import pytest

from tests.docs.procedures.deployment import SERVES, join_commands
from tests.docs.procedures.pages import block, printed
from tests.docs.procedures.visitor import HOST, Visitor, attachment_of
from tests.fleet import databases, pebble
from tests.fleet.notes import NOTES, PASSWORD, wheels
from tests.fleet.postgres import programs
from tests.operations.receivers import Webhook
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.full,
    pytest.mark.timeout(3_600),
    pytest.mark.skipif(not databases.are_installed(), reason="needs PostgreSQL and Redis"),
    pytest.mark.skipif(not pebble.HAS_PEBBLE, reason="needs Pebble"),
]

QUEUED_S = 2  # before its primary is lost, a job is safe in Redis
LOST_S_MAX = 180  # of commits, when all machines are lost
MIGRATION = """
from django.db import migrations, models

class Migration(migrations.Migration):
    dependencies = [("notes", "0002_note_attachment")]
    operations = [migrations.AddField("note", "stars", models.IntegerField(null=True))]
"""


class Story:
    """Each public method is a chapter. The CA, the webhook and the visitor are on the laptop."""

    def __init__(self, site, stack):
        self.site = site
        self.laptop = laptop = site.laptop
        self._wheels = f"{wheels()} {programs.wheels()}"  # while this thread still reaches the index
        stack.enter_context(laptop.in_network())
        self.ca = stack.enter_context(pebble.running_pebble(laptop.home / "ca", 80, host=laptop.address, target="10.0.0.1"))
        self.webhook = stack.enter_context(Webhook(host=laptop.address))
        self.visitor = Visitor(site, ssl.create_default_context(cadata=self.ca.root()))
        self.project = shutil.copytree(NOTES, laptop.home / "notes")
        self._backed_up = set()
        self._lost_uploads = set()
        self._equip(laptop)

    def _equip(self, machine):
        """Give a machine folders of wheels in place of a package index, the CA's root, and the passphrase."""
        machine.variables = {name: value for name, value in machine.variables.items() if not name.startswith(("PIP_", "UV_"))}
        machine.variables |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": self._wheels, "SSL_CERT_FILE": "/etc/roots.pem"}
        machine.path("/etc/roots.pem").write_text(self.ca.root())
        machine.path("passphrase.txt").write_text("a long enough passphrase\n")
        return machine

    def _point_dns_at(self, machines):
        self.site.nodes = machines
        records = "".join(f"{machine.address} {HOST}\n" for machine in machines)
        for machine in machines:
            machine.run(f"echo '{records}127.0.0.1 localhost' > /etc/hosts")

    def _found_cluster(self, command, *numbers):
        self._point_dns_at([self._equip(self.site.machine(number)) for number in numbers])
        first, *others = self.site.nodes
        for machine, join in zip(others, join_commands(first.start(command, until="loggos members ls")), strict=True):
            machine.start(join, until=SERVES)
        self.site.await_voters(3)
        self.laptop.variables["LOGGOS_PROFILE"] = shutil.copy(first.path("/etc/loggos/admin.profile"), self.laptop.home)
        self._run(printed("loggos secure update-profile"))

    def _run(self, command, **options):
        return self.laptop.run(f"cd notes; {command}", **options)

    def _sql(self, query):
        self._run(f'loggos db psql notes.db -- -Atq -c "{query}" < /dev/null > ../rows')
        return self.laptop.path("rows").read_text()

    def _stateful_processes(self):
        shown = [json.loads(self._run(f"loggos fleet show notes.{name} --json")) for name in ("db", "redis")]
        return [(task["id"], task["pid"]) for each in shown for task in each["tasks"]]

    def _await_health(self):
        self.laptop.until(printed("loggos status"))
        self.laptop.until(printed("loggos db show notes.db"), "notes.db: ready")
        self.laptop.until("loggos db show notes.redis", "notes.redis: ready")

    def _notes(self, condition="true"):
        return set(self._sql(f"SELECT text FROM notes_note WHERE {condition}").split())

    def _node_of_both_primaries(self):
        for name in ("redis", "db") * 6:
            databases = json.loads(self._run(printed("loggos db ls") + " --json"))["databases"]
            nodes = {each["node"] for database in databases for each in database["instances"] if each["role"] == "primary"}
            if len(nodes) == 1:
                return nodes.pop()
            self._run(f"loggos db switchover notes.{name}")
            self._await_health()
        raise AssertionError("the primaries never met")

    def check(self, chapter):
        """The site must serve, and have every note and attachment that it has acknowledged."""
        self.visitor.await_service()
        self._await_health()
        acknowledged = list(self.visitor.acknowledged)
        stored = dict(line.split("|") for line in self._sql("SELECT text, attachment FROM notes_note").splitlines())
        assert [text for text in acknowledged if text not in stored] == []
        self.laptop.run("rm -rf uploads; loggos fs get /notes-uploads uploads")
        kept = set(acknowledged) - self._lost_uploads
        assert all(self.laptop.path(f"uploads/{stored[text]}").read_bytes() == attachment_of(text) for text in kept)
        print(f"=== {chapter}: {len(acknowledged)} notes, failed: {dict(self.visitor.failures)}", flush=True)
        self.visitor.failures.clear()

    def deploy(self):
        self._found_cluster(printed("sudo loggos init --install"), 1, 2, 3)
        text = block("production.md", "[application]").replace("env = { ", 'env = { SUMMARY_SECONDS = "0", ')
        text, count = re.subn(r"(?m)^directory = .*", f'directory = "{self.ca.directory}"\nca = "pebble-ca"', text)
        assert count == 1
        (self.project / "fleet.toml").write_text(text)
        self.laptop.until("loggos status")
        self._run(f"loggos secret set pebble-ca < {self.ca.bundle}")
        self._run(printed("loggos secret set SECRET_KEY --generate --app notes"))
        self._run(printed("loggos fleet apply"))
        create_user = printed("loggos fleet exec notes -- python manage.py createsuperuser")
        unattended = create_user.replace("python", f"env DJANGO_SUPERUSER_PASSWORD='{PASSWORD}' python")
        self._run(f"{unattended} --noinput --username ada --email ada@example.org")
        assert "PONG" in self._run("loggos fleet exec notes.redis -- redis-cli ping")
        self.visitor.sign_in()

    def add_alerts_and_backups(self):
        add_alert = printed("loggos alert add https://example.com/webhook")
        self._run(f"{add_alert.rpartition(' ')[0]} {self.webhook.url} --after 0")
        self._backed_up = set(self.visitor.acknowledged)
        self.site.nodes[0].run(printed("sudo loggos backup schedule /mnt/backups/notes --passphrase-file passphrase.txt"))
        assert "notes.db: passed" in self._run(printed("loggos backup drill"))
        assert "passed at" in self._run(printed("loggos backup"))

    def release_a_migration(self):
        before = self._stateful_processes()
        (self.project / "notes/migrations/0003_stars.py").write_text(MIGRATION)
        self._run("echo '    stars = models.IntegerField(null=True)' >> notes/models.py")
        assert "0003_stars... OK" in self._run(printed("loggos fleet apply"))
        assert not self.visitor.failures
        assert self._stateful_processes() == before

    def restart_each_machine(self):
        for machine in self.site.nodes:
            machine.shut_down()
            machine.start(until=SERVES)
            self._await_health()

    def lose_a_machine(self):
        node = self._node_of_both_primaries()
        lost = self.site.nodes[node - 1]
        alerts = len(self.webhook.received)
        self._run("loggos fleet scale notes.worker 0")
        wait_for(lambda: len(self._notes("summary NOT LIKE 'words%'")) > 20, "jobs that wait", poll_s=2)
        queued = {text for text, at_s in self.visitor.acknowledged_s.copy().items() if at_s < time.monotonic() - QUEUED_S}
        lost.destroy()
        self.laptop.until("loggos db show notes.db", "notes.db: degraded")
        self._run("loggos fleet scale notes.worker 1")
        wait_for(lambda: queued <= self._notes("summary LIKE 'words%'"), "every job that was queued", poll_s=2)
        self._sql("CREATE TABLE written_on_two_machines ()")
        self.webhook.wait_for(f"node_down:{node}", start=alerts, timeout_s=300)
        assert "notes.db" in self._run(f"loggos members replace {node}", code=1)
        self._run(printed("loggos volume rm --node NODE --start-empty", NODE=node))
        (join,) = join_commands(self._run(printed("loggos members replace NODE", NODE=node)))
        fresh = self._equip(self.site.machine(4))
        self._point_dns_at([fresh if each is lost else each for each in self.site.nodes])
        fresh.start(join, until=SERVES)
        self.site.await_voters(3)
        self._run("loggos secure update-profile")
        self._await_health()
        assert f"//{lost.address}:" not in fresh.run("grep -azh ^AWS_ENDPOINT_URL= /proc/[0-9]*/environ || true")

    def recover_a_dropped_table(self):
        # The lock keeps notes out of the last second, which a restore to the second before is meant to leave out.
        before = "-Atq1 -c 'LOCK notes_note' -c 'SELECT pg_sleep(1)' -c 'SELECT extract(epoch FROM clock_timestamp())'"
        drop = printed("loggos db psql notes.db -- -c 'DROP TABLE notes_note'").replace("-- ", f"-- {before} ")
        second = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(float(self._run(drop).split()[-1])))
        assert "Server Error" in self.visitor.page()
        self._run(printed("loggos db restore notes.db --time TIME --as before --replicas 1", TIME=second))
        self._run(printed("loggos db dump notes.before -- --table notes_note > ../notes.sql"))
        self._run(printed("loggos db psql notes.db -- --single-transaction < ../notes.sql"))
        self._run(printed("loggos fleet stop notes.before --remove"))
        self._run(printed("loggos volume rm notes.before"))
        self._run(printed("loggos db delete-archive notes.before"))

    def lose_all_machines(self):
        assert "backup_incomplete" not in self.laptop.attempt("loggos status --json")[1]
        for machine in self.site.nodes:
            machine.destroy()
        destroyed_s = time.monotonic()
        restore = printed("sudo loggos init --restore /mnt/backups/notes --passphrase-file passphrase.txt --install")
        self._found_cluster(restore, 5, 6, 7)
        self._await_health()
        returned = self._notes()
        before = {text: at_s for text, at_s in self.visitor.acknowledged_s.copy().items() if at_s <= destroyed_s}
        lost = before.keys() - returned
        lost_s = destroyed_s - min((before[text] for text in lost), default=destroyed_s)
        print(f"=== the notes of the last {lost_s:.0f} s were lost", flush=True)
        assert lost_s <= LOST_S_MAX
        for text in lost:
            self.visitor.acknowledged.remove(text)
        self._lost_uploads = before.keys() - self._backed_up
        self._run("loggos alert test; loggos backup schedule run; loggos backup drill")
        assert self.ca.orders() == 1

    def print_diagnosis(self):
        for words in ("status", "db show notes.db", "db show notes.redis", "fleet why"):
            self.laptop.attempt(f"loggos {words}")


def test_a_site_survives_a_release_reboots_a_dropped_table_and_the_loss_of_its_machines(site):
    with ExitStack() as stack:
        story = Story(site, stack)
        stack.callback(story.print_diagnosis)
        story.deploy()
        stack.enter_context(story.visitor.writing())
        for chapter in (
            story.add_alerts_and_backups,
            story.release_a_migration,
            story.restart_each_machine,
            story.lose_a_machine,
            story.recover_a_dropped_table,
            story.lose_all_machines,
        ):
            chapter()
            story.check(chapter.__name__)
