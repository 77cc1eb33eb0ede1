"""docs/production.md under systemd, on one machine: examples/notes with one instance each of PostgreSQL and Redis."""

import re
import shutil

import pytest

from tests.databases.postgres import programs
from tests.docs.procedures.pages import printed
from tests.fleet import notes
from tests.guest import databases, steps
from tests.guest.image import DEBIAN_13
from tests.guest.steps import AS_ADMIN

pytestmark = [pytest.mark.full, pytest.mark.timeout(3_600)]

CURL = f"curl -fsS -m 120 -b /srv/shared/jar -c /srv/shared/jar --resolve {notes.HOST}:8000:{{host}}"
URL = f"http://{notes.HOST}:8000"
LOGS = "/var/lib/loggos-fleet/logs/*/*"
PRINT_LOGS = f"for log in {LOGS}; do echo $log; grep -av ' MiB$' $log | tail -n 40; done"  # without a restore's progress


def install(boot, stack, number):
    guest = boot(number=number)
    stack.callback(lambda: guest.is_running and guest.run(PRINT_LOGS, None))
    databases.install(guest, DEBIAN_13)
    steps.install_wheel(guest)
    for folder in (notes.wheels(), programs.wheels()):
        shutil.copytree(folder, guest.shared / "wheels", dirs_exist_ok=True)
    guest.run("cp /srv/shared/wheels/* /srv/wheels")
    guest.write("passphrase.txt", "a long enough passphrase")
    return guest


def deploy(guest, file="examples/notes"):
    guest.run(printed("sudo loggos init --install"))
    guest.write("notes.env", f'SECRET_KEY=swordfish\nDJANGO_SUPERUSER_PASSWORD="{notes.PASSWORD}"')
    guest.run(f"{AS_ADMIN} loggos secret import notes.env --app notes; loggos fleet apply {file}")
    create_user = "python manage.py createsuperuser --noinput --username ada --email ada@example.org"
    guest.run(f"{AS_ADMIN} loggos fleet exec notes -- {create_user}")
    assert guest.run("ps -o uid= -C postgres | sort -u") not in ("0", guest.run("ps -o uid= -C gunicorn | sort -u"))
    assert len(guest.run("ps -o uid= -C redis-server -C gunicorn | sort -u").split()) == 2
    # User-Mode Linux lacks CONFIG_INET_DIAG_DESTROY. The probe gets this far only if it has redirected, and has the capability.
    assert "cannot list or reset connections: Operation not supported" in guest.run("journalctl -u loggos-runner")
    submit(guest, "/login", f"username=ada&password={notes.PASSWORD}")


def page(guest, path="/", expected=""):
    return guest.until(f"page=$({CURL.format(host=guest.host)} {URL}{path}) && echo $page | grep '{expected}'")


def submit(guest, path, fields):
    token = re.search(r'name="csrfmiddlewaretoken" value="(\w+)"', page(guest, path))[1]
    guest.run(f"{CURL.format(host=guest.host)} -d 'csrfmiddlewaretoken={token}&{fields}' {URL}{path}")


def run(guest, command, **values):
    return guest.run(f"{AS_ADMIN} {printed(command, **values)}")


def cut_the_power(guest):
    submit(guest, "/", "text=just+before+the+power+cut")
    guest.cut_power()
    guest.boot()
    assert "just before the power cut" in page(guest)
    submit(guest, "/", "text=three+short+words")
    page(guest, expected="words: 3")


def add_backups(guest):
    assert guest.json(f"{AS_ADMIN} loggos backup /srv/backups --unencrypted")["warnings"] == []
    guest.run("sudo " + printed("loggos backup schedule /mnt/backups/orders --passphrase-file passphrase.txt", orders="notes"))
    assert "notes.db: passed" in run(guest, "loggos backup drill")
    assert "passed at" in run(guest, "loggos backup")


def administer(guest):
    """Only the instance's private socket can let the superuser in again."""
    psql = f"{AS_ADMIN} loggos db psql notes.db --admin -- -Atc"
    guest.run(f"{psql} 'ALTER ROLE postgres NOLOGIN'")
    assert guest.until(f"{psql} 'SHOW is_superuser'").endswith("on")
    assert "have not changed" not in guest.run(f"{AS_ADMIN} loggos db rotate notes.db")
    assert "three short words" in page(guest)


def reboot(guest):
    guest.reboot()
    assert "three short words" in page(guest)
    assert guest.run(f"cat {LOGS} | grep -ac 'cluster state: in production'") == "1"  # only the cut was unclean


def recover_a_dropped_table(guest):
    second = guest.run("sleep 1; date -u +%FT%TZ; sleep 1")
    run(guest, "loggos db psql notes.db -- -c 'DROP TABLE notes_note'")
    run(guest, "loggos db restore notes.db --time TIME --as before --replicas 1", TIME=second)
    run(guest, "loggos db dump notes.before -- --table notes_note > ../notes.sql")
    run(guest, "loggos db psql notes.db -- --single-transaction < ../notes.sql")
    removal = "loggos fleet stop notes.before --remove"
    for command in (removal, "loggos volume rm notes.before", "loggos db delete-archive notes.before"):
        guest.run(f"{AS_ADMIN} {printed(command)} --yes")
    assert "three short words" in page(guest)


def lose_the_machine(guest, install_another):
    """The store is on the guest's disk, so a copy of it stands for a shared folder."""
    submit(guest, "/", "text=after+the+last+backup")
    query = "SELECT pg_walfile_name(pg_current_wal_lsn() - 1)"
    segment = guest.run(f"{AS_ADMIN} loggos db psql notes.db -- -Atc '{query}'").split()[-1]
    guest.until(f"find /mnt/backups/notes -name '[!.]*{segment}*' | grep .")
    guest.run("systemctl freeze loggos; tar cf /srv/shared/store.tar -C / mnt/backups; sync")
    guest.cut_power()
    fresh = install_another()
    for name in ("store.tar", "jar"):
        shutil.copy(guest.shared / name, fresh.shared)
    fresh.run("tar xf /srv/shared/store.tar -C / --no-same-owner")
    restore = printed("loggos init --restore /mnt/backups/orders --install", orders="notes")
    fresh.run(f"sudo {restore} --passphrase-file passphrase.txt")
    page(fresh, expected="after the last backup")
    submit(fresh, "/", "text=five+words+on+another+machine")
    page(fresh, expected="words: 5")
    fresh.run(f"{AS_ADMIN} loggos backup schedule run")
    assert "notes.db: passed" in run(fresh, "loggos backup drill")


def test_the_tutorials_site_keeps_its_notes_up_to_the_loss_of_its_machine(boot, stack):
    guest = install(boot, stack, 1)
    for chapter in (deploy, cut_the_power, add_backups, administer, reboot, recover_a_dropped_table):
        chapter(guest)
    lose_the_machine(guest, lambda: install(boot, stack, 2))
