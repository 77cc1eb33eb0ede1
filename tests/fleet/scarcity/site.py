"""examples/notes on one secured node with a small disk, while visitors read and a writer adds notes."""

import itertools
import json
import re
import shutil
import tempfile
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import httpx
import psycopg

from tests.chaos.volumes import ext4_volume
from tests.databases.postgres.kit import query, url_of
from tests.fleet.agent.test_end_to_end import up
from tests.fleet.notes import HOST, NOTES, PASSWORD, steady_load, submit
from tests.fleet.test_notes_example import NotesApp
from tests.proxy.test_command import write_certificate
from tests.waiting import wait_for

DISK_MIB = 2_500
PATIENCE_S = 5  # of a visitor
REPORT_S = 0.5
PAGES = f"""
import time
from django.http import HttpResponse
urlpatterns.append(path("report", lambda request: time.sleep({REPORT_S}) or HttpResponse("report")))
urlpatterns.append(path("export", lambda request: HttpResponse(bytes(8 << 20), "application/octet-stream")))
"""
PROXY = '\n[proxy]\ncertificate = "proxy-cert"\nkey = "proxy-key"'


class Site(NotesApp):
    """`acknowledged` has the texts of the notes that the application has confirmed. A job takes 2 s while `slow_jobs` exists."""

    def __init__(self, fleet, scratch):
        self.url = fleet.proxies[0].replace("http:", "https:")
        super().__init__(fleet, shutil.copytree(NOTES, scratch / "notes"), self.client())
        self.scratch = scratch
        self.slow_jobs = scratch / "slow-jobs"
        self.acknowledged = set()
        self._numbers = itertools.count()

    def client(self, **options):
        headers = {"Host": HOST, "Origin": f"https://{HOST}"}
        options = {"timeout": PATIENCE_S, "limits": httpx.Limits(max_connections=None), **options}
        return httpx.Client(base_url=self.url, headers=headers, verify=False, trust_env=False, **options)

    def deploy(self):
        write_certificate(self.scratch, days=365)
        for name in ("proxy-cert", "proxy-key"):
            self.fleet.cli("secret", "set", name, input=(self.scratch / name).read_text())
        fleet_file = self.folder / "fleet.toml"
        fleet_file.write_text(fleet_file.read_text().replace("[postgres.db]", '[postgres.db]\nsize = "1GiB"') + PROXY)
        self.append("notes/urls.py", PAGES)
        tasks = self.folder / "notes/tasks.py"
        seconds = f"2 * os.path.exists({str(self.slow_jobs)!r})"
        tasks.write_text("import os\n" + tasks.read_text().replace("settings.SUMMARY_SECONDS", seconds))
        self.append(".env", f'SECRET_KEY="only-for-this-test"\nDJANGO_SUPERUSER_PASSWORD="{PASSWORD}"')
        self.fleet.cli("secret", "import", ".env", "--app", "notes", cwd=self.folder)
        self.apply()
        create_user = "python manage.py createsuperuser --noinput --username ada --email ada@example.org"
        self.fleet.cli("fleet", "exec", "notes.web", "--", *create_user.split())
        self.database_url = url_of(self.fleet, "notes.worker").partition("?")[0]  # without the CA, whose file ends with its task
        wait_for(lambda: self.status_of("/login") == 200, "the site")
        with self.client(timeout=120) as patient:
            assert "Sign out" in submit(patient, "/login", username="ada", password=PASSWORD)
            self._token = re.search(r'name="csrfmiddlewaretoken" value="(\w+)"', patient.get("/").text)[1]
            self.http.cookies = patient.cookies

    def status_of(self, path, client=None):
        try:
            return (client or self.http).get(path).status_code
        except httpx.HTTPError as error:
            return type(error).__name__

    def write(self):
        """Add a note, and return its text if the application has confirmed it."""
        text = f"note-{next(self._numbers)}"
        with suppress(httpx.HTTPError):
            if self.http.post("/", data={"text": text, "csrfmiddlewaretoken": self._token}).status_code == 302:
                self.acknowledged.add(text)
                return text
        return None

    def is_served(self):
        """Whether, within 2 s, the database takes a connection, and a note is stored and shown."""
        began = time.monotonic()
        with suppress(psycopg.OperationalError):
            psycopg.connect(self.database_url, connect_timeout=2).close()
            return self.write() and self.status_of("/") == 200 and time.monotonic() - began < 2
        return False

    def warm_up(self):
        """A worker's first note imports Celery and boto3, which takes seconds."""
        wait_for(lambda: all(self.is_served() for _ in range(20)), "warm workers")

    def lost_notes(self):
        return self.acknowledged - {text for (text,) in query(self.database_url, "SELECT text FROM notes_note")}

    def problems(self):
        """Return the root causes."""
        return json.JSONDecoder().raw_decode(self.fleet.cli("status", "--json", check=False).stdout)[0]["problems"]

    def processes(self):
        """Return each replica's task with its number of restarts."""
        names = ("notes.db", "notes.redis", "notes.web", "notes.worker", "proxy")
        return {(task["id"], task["restarts"]) for name in names for task in self.fleet.tasks(name) if task["state"] != "ended"}

    @contextmanager
    def in_use(self):
        with (
            steady_load([None], request=lambda _: self.status_of("/"), per_s=2) as reads,
            steady_load([None], request=lambda _: bool(self.write()), per_s=2) as writes,
        ):
            yield
        print(f"reads: {dict(reads)}; writes: {dict(writes)}")


@contextmanager
def running_site(**variables):
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        scratch.chmod(0o755)  # for the database's user
        stack.enter_context(ext4_volume(scratch / "disk", DISK_MIB))
        _, _, fleet = stack.enter_context(up(scratch / "disk/data", "--secure", "--no-console", **variables))
        site = Site(fleet, scratch)
        stack.enter_context(site.http)
        site.deploy()
        yield site
