"""The smallest machine that the manual names: examples/notes with PostgreSQL and Redis on one core and 1.5 GiB."""

import pytest

from tests.docs.procedures.pages import printed
from tests.guest.steps import AS_ADMIN
from tests.guest.test_postgres import deploy, install, page, run, submit

pytestmark = [pytest.mark.full, pytest.mark.timeout(3_600)]

MEMORY_MB = 1_536
FILE = "examples/notes/small.toml"


def test_the_example_is_released_and_drilled_without_running_out_of_memory(boot, stack):
    guest = install(lambda number: boot(number=number, memory_mb=MEMORY_MB), stack, 1)
    assert guest.run("nproc") == "1"
    deploy(guest, FILE)
    submit(guest, "/", "text=three+short+words")
    page(guest, expected="words: 3")
    guest.run("sed -i 's/<h1>/<h1>Second release /' examples/notes/notes/templates/base.html")
    guest.run(f"{AS_ADMIN} loggos fleet apply {FILE}")
    page(guest, expected="Second release")
    guest.run("sudo " + printed("loggos backup schedule /mnt/backups/orders --passphrase-file passphrase.txt", orders="notes"))
    assert "notes.db: passed" in run(guest, "loggos backup drill")
    page(guest, expected="three short words")
    guest.run("free -m; ps -eo pss,rss,comm --sort=-pss | head -30")  # for the log
    assert guest.run("grep oom_kill /proc/vmstat") == "oom_kill 0"
