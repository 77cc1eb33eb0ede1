"""When a database stops writing for lack of space, and how it does that."""

import pytest

from loggos.base.disk_ladder import DiskLadder
from loggos.fleet.postgres import write_stop
from loggos.fleet.postgres.disk_guard import effective_stage, stage_of
from loggos.fleet.postgres.disk_record import Stage, marker_name, stages_of

OWN = b"work_mem = '8MB'\ndefault_transaction_read_only = 'on'\n"


@pytest.mark.parametrize(
    ("free_mib", "is_stopped", "stage"),
    [
        (20_000, True, Stage.AMPLE),
        (800, False, Stage.TIGHT),
        (780, False, Stage.READ_ONLY),
        (900, True, Stage.READ_ONLY),
        (920, True, Stage.TIGHT),
        (190, False, Stage.TERMINATING),
    ],
)
def test_the_stage_follows_the_free_space(free_mib, is_stopped, stage):
    assert stage_of(free_mib << 20, DiskLadder.of(100 << 30), is_stopped) is stage


def test_a_primary_stops_for_its_standbys_only_if_none_has_space():
    assert effective_stage(Stage.AMPLE, []) is Stage.AMPLE
    assert effective_stage(Stage.AMPLE, [Stage.TERMINATING, Stage.TIGHT]) is Stage.TIGHT
    assert effective_stage(Stage.AMPLE, [Stage.TERMINATING, Stage.READ_ONLY]) is Stage.READ_ONLY
    assert effective_stage(Stage.TERMINATING, [Stage.AMPLE]) is Stage.TERMINATING


def test_znodes_with_unknown_names_are_ignored():
    assert stages_of([marker_name(2, Stage.READ_ONLY), "1.9", "x.1", "3"]) == {2: Stage.READ_ONLY}


def test_a_users_own_settings_outlast_the_stop(tmp_path):
    path = tmp_path / "postgresql.auto.conf"
    assert not write_stop.set_stopped(tmp_path, write_stop.OWN) and not path.exists()
    path.write_bytes(OWN)
    assert not write_stop.stop_reason(tmp_path) and not write_stop.set_stopped(tmp_path, "")
    assert write_stop.set_stopped(tmp_path, write_stop.OWN) and not write_stop.set_stopped(tmp_path, write_stop.OWN)
    for reason in (write_stop.OWN, write_stop.STANDBYS, write_stop.OWN):
        write_stop.set_stopped(tmp_path, reason)
        assert write_stop.stop_reason(tmp_path) == reason
    assert write_stop.set_stopped(tmp_path, "") and path.read_bytes() == OWN


def test_a_stop_that_alter_system_has_undone_is_repeated_and_leaves_nothing(tmp_path):
    path = tmp_path / "postgresql.auto.conf"
    path.write_bytes(b"loggos.disk_full = 'own'\nautovacuum = 'off'\nwork_mem = '8MB'\n")
    assert write_stop.set_stopped(tmp_path, write_stop.OWN) and write_stop.stop_reason(tmp_path)
    assert write_stop.set_stopped(tmp_path, "") and path.read_bytes() == b"work_mem = '8MB'\n"
