"""examples/notes with its PostgreSQL and Redis on one installed machine, through a power cut, a drill and a reboot."""

import re
import shutil

import pytest

from tests.fleet import notes
from tests.fleet.postgres import programs
from tests.guest import databases, steps
from tests.guest.image import DEBIAN_13
from tests.guest.steps import AS_ADMIN

pytestmark = [pytest.mark.full, pytest.mark.timeout(3_600)]

CURL = f"curl -fsS -m 120 -b /srv/shared/jar -c /srv/shared/jar --resolve {notes.HOST}:8000:{{host}}"
URL = f"http://{notes.HOST}:8000"
LOGS = "/var/lib/loggos-fleet/logs/*/*"


def deploy(guest):
    for folder in (notes.wheels("3.13"), programs.wheels("3.13")):
        shutil.copytree(folder, guest.shared / "wheels", dirs_exist_ok=True)
    guest.run("cp /srv/shared/wheels/* /srv/wheels")
    guest.write("notes.env", f'SECRET_KEY=swordfish\nDJANGO_SUPERUSER_PASSWORD="{notes.PASSWORD}"')
    guest.run(f"{AS_ADMIN} loggos secret import notes.env --app notes; loggos fleet apply examples/notes")
    create_user = "python manage.py createsuperuser --noinput --username ada --email ada@example.org"
    guest.run(f"{AS_ADMIN} loggos fleet exec notes -- {create_user}")


def page(guest, path="/", expected=""):
    return guest.until(f"page=$({CURL.format(host=guest.host)} {URL}{path}) && echo $page | grep '{expected}'")


def submit(guest, path, fields):
    token = re.search(r'name="csrfmiddlewaretoken" value="(\w+)"', page(guest, path))[1]
    guest.run(f"{CURL.format(host=guest.host)} -d 'csrfmiddlewaretoken={token}&{fields}' {URL}{path}")


def test_the_example_keeps_its_rows_through_a_power_cut(boot, stack):
    guest = boot()
    stack.callback(lambda: guest.is_running and guest.run(f"tail -n 25 {LOGS}", None))
    databases.install(guest, DEBIAN_13)
    steps.install_wheel(guest)
    guest.run("sudo loggos init --install")
    deploy(guest)
    assert guest.run("ps -o uid= -C postgres | sort -u") not in ("0", guest.run("ps -o uid= -C gunicorn | sort -u"))
    submit(guest, "/login", f"username=ada&password={notes.PASSWORD}")
    submit(guest, "/", "text=just+before+the+power+cut")
    guest.cut_power()

    guest.boot()
    assert "just before the power cut" in page(guest)
    submit(guest, "/", "text=three+short+words")
    page(guest, expected="words: 3")
    assert guest.json(f"{AS_ADMIN} loggos backup /srv/backups")["warnings"] == []
    guest.run("sudo loggos backup schedule /srv/nightly")
    assert "notes.db: passed" in guest.run(f"{AS_ADMIN} loggos backup drill")
    assert len(guest.run("ps -o uid= -C redis-server -C gunicorn | sort -u").split()) == 2

    guest.reboot()
    assert "three short words" in page(guest)
    assert guest.run(f"cat {LOGS} | grep -ac 'cluster state: in production'") == "1"  # only the cut was unclean
