"""examples/notes on secured nodes, with PostgreSQL and Redis: releases under load. `-s` prints the failed requests."""

import html
import re
import shutil
import subprocess
import sys
import time
from contextlib import contextmanager

import httpx
import pytest

from loggos.proxy.admission.overload import LENGTH_MIN
from tests.fleet import databases
from tests.fleet.notes import HOST, NOTES, PASSWORD, steady_load, submit, wheels
from tests.fleet.running import DEADLINE_S, running_fleet
from tests.waiting import wait_for

pytestmark = [
    pytest.mark.process,
    pytest.mark.timeout(1_200),
    pytest.mark.skipif(not databases.are_installed(), reason="needs PostgreSQL and Redis"),
]

FAILING_MIGRATION = """
from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("notes", "0002_note_attachment")]
    operations = [migrations.RunSQL("ALTER TABLE no_such_table ADD COLUMN x int")]
"""
CRASH = "import os, threading; threading.Timer(5, os.kill, (os.getppid(), 9)).start()"
HANG = "import time; urlpatterns.insert(0, path('login', lambda request: time.sleep(600)))"
BAD_RELEASES = {  # the file, what is appended to it, and the cause; the broken pages pass the readiness check
    "import-error": ("notes/wsgi.py", "import no_such_module", "no_such_module"),
    "failed-migration": ("notes/migrations/0003_broken.py", FAILING_MIGRATION, "no_such_table"),
    "500": ("notes/templates/base.html", "{% no_such_tag %}", "5xx"),
    "crash": ("notes/wsgi.py", CRASH, "SIGKILL|137"),
    "hang": ("notes/urls.py", HANG, "respon|answer"),
}


class NotesApp:
    def __init__(self, fleet, folder, http):
        self.fleet, self.folder, self.http = fleet, folder, http
        self.job_gate = folder.with_name("job-may-end")

    def apply(self, code=0):
        command = [sys.executable, "-m", "loggos", "fleet", "apply", "--vendor"]
        offline = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(wheels())}
        environment = {name: value for name, value in self.fleet.environment.items() if not name.startswith(("UV_", "PIP_"))}
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        done = subprocess.run(command, cwd=self.folder, env=environment | offline, check=False, **streams)
        print(done.stdout)
        assert done.returncode == code
        return done.stdout

    def append(self, name, text):
        with (self.folder / name).open("a") as file:
            file.write(f"\n{text}\n")

    def style_sheet(self):
        return self.http.get(re.search(r'href="(/static/.*?)"', self.http.get("/login").text)[1]).raise_for_status().text

    @contextmanager
    def busy(self, name):
        """Keep a job running and requests arriving during the block. Afterwards, the job must finish."""
        self.job_gate.unlink(missing_ok=True)
        submit(self.http, "/", text=name)
        wait_for(lambda: f"{name} <small>counting" in self.http.get("/").text, "the start of the job")
        began = time.monotonic()
        # On a busy machine the fixed rate is an overload. With more open requests, the proxy would rightly refuse some.
        with steady_load(self.fleet.proxies, open_max=LENGTH_MIN - 2) as outcomes:
            yield outcomes
        print(f"{name}: {dict(outcomes)} in {time.monotonic() - began:.0f} s")
        self.job_gate.touch()
        wait_for(lambda: f"{name} <small>words: 1" in self.http.get("/").text, "the end of the job")


@contextmanager
def running_site(scratch, nodes):
    folder = shutil.copytree(NOTES, scratch / "notes")
    with (
        running_fleet(nodes, secure=True) as fleet,
        httpx.Client(base_url=fleet.proxies[0], headers={"Host": HOST}, trust_env=False, timeout=DEADLINE_S) as http,
    ):
        site = NotesApp(fleet, folder, http)
        fleet_file = folder / "fleet.toml"
        fleet_file.write_text(fleet_file.read_text().replace("http://localhost:8000", fleet.proxies[0]))
        tasks = folder / "notes/tasks.py"
        gated = f"while not os.path.exists({str(site.job_gate)!r}): time.sleep(0.1)"
        tasks.write_text("import os\n" + tasks.read_text().replace("time.sleep(settings.SUMMARY_SECONDS)", gated))
        variables = {"SECRET_KEY": "only-for-this-test", "DJANGO_SUPERUSER_PASSWORD": PASSWORD}
        site.append(".env", "\n".join(f'{name}="{value}"' for name, value in variables.items()))
        fleet.cli("secret", "import", ".env", "--app", "notes", cwd=folder)
        assert "check this" not in site.apply()
        create_user = "python manage.py createsuperuser --noinput --username ada --email ada@example.org"
        fleet.cli("fleet", "exec", "notes.web", "--", *create_user.split())
        assert "Sign out" in submit(http, "/login", username="ada", password=PASSWORD)
        try:
            yield site
        finally:
            site.job_gate.touch()


@pytest.fixture(scope="module")
def three_nodes(tmp_path_factory):
    with running_site(tmp_path_factory.mktemp("site"), 3) as site:
        yield site


def release_a_good_change(site):
    """No request may fail, the old worker must finish its job, and the links that the old replicas signed must still work."""
    workers = site.fleet.ready("notes.worker")
    signers = {task["id"] for task in site.fleet.ready("notes.web", 2)}
    page = submit(site.http, "/", files={"attachment": ("résumé.txt", b"kept")}, text="attached")
    link = html.unescape(re.search(r'<a href="(.*?)"', page)[1])
    site.append("notes/static/notes.css", "/* released */")
    with site.busy("good") as outcomes:
        assert "check this" not in site.apply()
        assert site.fleet.ready("notes.worker")[0]["id"] != workers[0]["id"]
    assert set(outcomes) == {200}
    assert "released" in site.style_sheet()
    wait_for(lambda: all(task["state"] == "ended" for task in site.fleet.tasks("notes.web") if task["id"] in signers))
    assert link.startswith(site.fleet.proxies[0])
    assert httpx.get(link, trust_env=False, timeout=DEADLINE_S).text == "kept"


def release_a_bad_change(site, name, scratch):
    """`apply` must fail with the cause, and the earlier release must be the only one that serves afterwards."""
    file, text, cause = BAD_RELEASES[name]
    style_sheet = site.style_sheet()
    broken = NotesApp(site.fleet, shutil.copytree(site.folder, scratch / "broken"), site.http)
    broken.append(file, text)
    broken.append("notes/static/notes.css", "h1 { color: red; }")
    with site.busy(name) as outcomes:
        assert re.search(cause, broken.apply(code=1))
    site.fleet.ready("notes.web", 2)
    assert {site.style_sheet() for _ in range(20)} == {style_sheet}
    assert set(outcomes) == {200} or name in ("500", "crash", "hang")  # these fail only once they get requests


def test_under_load_a_good_release_fails_no_request_and_a_bad_one_is_reverted(tmp_path):
    with running_site(tmp_path, 1) as site:
        release_a_good_change(site)
        release_a_bad_change(site, "500", tmp_path)


@pytest.mark.full
@pytest.mark.parametrize("name", [name for name in BAD_RELEASES if name != "500"])
def test_a_bad_release_leaves_the_old_one_serving(three_nodes, name, tmp_path):
    release_a_bad_change(three_nodes, name, tmp_path)
