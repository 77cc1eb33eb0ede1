"""When a task's files are measured. The free space of their file system is given, since other tests change the real one."""

from itertools import islice

import pytest

from loggos.fleet.runner.disk_usage import STILL_BYTES, STILL_ROUNDS_MAX, delays_until_full, free_space

MIB = 1 << 20


class Watched:
    def __init__(self, directory, bytes_max):
        self.free = (1 << 40, 1 << 30)
        self.totals = []
        self._delays = delays_until_full(directory, bytes_max, self.totals.append, lambda _: self.free)
        self.wait(2)  # for the first measurement

    def wait(self, rounds):
        """Return whether the task is still within its limit."""
        return len(list(islice(self._delays, rounds))) == rounds

    def take(self, space=0, inodes=0):
        self.free = (self.free[0] - space, self.free[1] - inodes)


def test_an_idle_task_is_measured_seldom_but_not_never(tmp_path):
    task = Watched(tmp_path, MIB)
    (tmp_path / "file").write_bytes(b"x" * 2 * MIB)  # while another program else frees as much
    assert task.wait(STILL_ROUNDS_MAX - 1)
    assert len(task.totals) == 1
    assert not task.wait(1)


@pytest.mark.parametrize("change", [{"space": STILL_BYTES}, {"space": -STILL_BYTES}, {"inodes": STILL_BYTES}])
def test_a_change_of_the_free_space_has_it_measured_in_the_next_round(tmp_path, change):
    task = Watched(tmp_path, 100 * MIB)
    task.take(**change)
    assert task.wait(1)
    assert len(task.totals) == 2


def test_small_changes_add_up_to_the_room_that_the_task_has_left(tmp_path):
    (tmp_path / "file").write_bytes(b"x" * (MIB - 100_000))
    task = Watched(tmp_path, MIB)
    for measurements in (1, 2):
        task.take(space=60_000)
        assert task.wait(1)
        assert len(task.totals) == measurements


def test_without_a_figure_it_is_measured_in_every_round(tmp_path):
    task = Watched(tmp_path, MIB)
    task.free = free_space(tmp_path / "absent")
    assert task.wait(3)
    assert len(task.totals) == 4
