"""What the commands that need a primary say while a database has none."""

from msgspec.structs import replace

from loggos.cli.db_sessions import await_primary
from loggos.fleet.managed.archive_status import ArchiveStatus
from loggos.fleet.managed.views import PRIMARY, DatabaseView, InstanceView


def down_and_then_ready():
    down = DatabaseView(name="shop.db", state="down", replicas=1, instances=(), archive=ArchiveStatus())
    ready = replace(down, state="ready", instances=(InstanceView(0, 1, "running", PRIMARY),))
    return iter([down, ready]).__next__


def test_the_promotion_that_follows_ready_is_awaited_in_silence(capsys):
    await_primary(down_and_then_ready(), quiet_s=600)
    assert capsys.readouterr().err == ""


def test_a_longer_wait_is_announced(capsys):
    await_primary(down_and_then_ready(), quiet_s=0)
    assert "shop.db is down; waiting up to 35 s" in capsys.readouterr().err
