"""The leases and the history of backups."""

import pytest
from hypothesis import strategies as st

from loggos.backups.capture.state_machine import (
    HISTORY_MAX,
    LEASE_MS,
    RUNNING_MAX,
    BackupsStateMachine,
    BeginBackup,
    EndBackup,
    ExpireBackup,
    RenewBackup,
)
from loggos.base.ids import Stamps
from tests.base.machine_suite import CHECKS


def apply(machine, command, cluster_ms=0):
    return machine.apply(1, Stamps(0, cluster_ms, 5), command.encoded(), False).is_done


@pytest.mark.slow
@pytest.mark.parametrize("check", CHECKS)
def test_tables(check):
    names = st.sampled_from("abcde")
    commands = st.one_of(
        st.builds(BeginBackup, names, st.just("/backups"), names, st.sampled_from(["", "client"]), st.integers(0, 2)),
        st.builds(RenewBackup, names),
        st.builds(EndBackup, names, st.booleans(), st.booleans()),
        st.builds(ExpireBackup, names),
    )
    check(BackupsStateMachine, commands.map(lambda command: command.encoded()))


def test_a_late_expiry_spares_a_renewed_lease_and_an_ended_lease_never_returns():
    machine = BackupsStateMachine()
    apply(machine, BeginBackup("a", "/backups"))
    (expiry,), _ = machine.overdue(LEASE_MS)
    assert apply(machine, RenewBackup("a"), LEASE_MS)
    apply(machine, expiry, LEASE_MS)
    assert machine.overdue(LEASE_MS) == ([], 2 * LEASE_MS)
    apply(machine, expiry, 2 * LEASE_MS)
    assert not machine.is_running()
    assert not apply(machine, RenewBackup("a"), 2 * LEASE_MS) and not apply(machine, BeginBackup("a", "/backups"))


def test_an_attempt_replaces_only_the_earlier_ones_of_its_client_even_at_the_limit():
    machine = BackupsStateMachine()
    for number in range(RUNNING_MAX):
        apply(machine, BeginBackup(f"first of {number}", "/backups", client=str(number)))
    assert apply(machine, BeginBackup("third of 0", "/backups", client="0", attempt=2))
    assert not apply(machine, BeginBackup("second of 0, delayed", "/backups", client="0", attempt=1))
    assert machine.running() == [*[f"first of {number}" for number in range(1, RUNNING_MAX)], "third of 0"]


def test_the_history_is_bounded_and_keeps_a_backup_of_every_location():
    machine = BackupsStateMachine()
    for number in range(HISTORY_MAX + 10):
        apply(machine, BeginBackup(str(number), "/daily" if number else "/once"))
        apply(machine, EndBackup(str(number), True))
    assert len(machine.backups) == HISTORY_MAX and "0" in machine.backups and "1" not in machine.backups
    assert [apply(machine, BeginBackup(f"r{number}", "/daily")) for number in range(RUNNING_MAX + 1)][-2:] == [True, False]


@pytest.mark.parametrize("is_end_lost", [False, True])
def test_the_newest_complete_backup_of_a_location_outlasts_any_number_of_others(is_end_lost):
    machine = BackupsStateMachine()
    for name in ("a", "b"):
        apply(machine, BeginBackup(name, "/weekly"))
        apply(machine, EndBackup(name, name == "a" or not is_end_lost))
    for number in range(3 * HISTORY_MAX):
        name = f"c{number:03}"
        fails = number // HISTORY_MAX == 1
        apply(machine, BeginBackup(name, "/weekly", "b") if fails else BeginBackup(name, "/hourly"))
        apply(machine, EndBackup(name, not fails))
    assert len(machine.backups) == HISTORY_MAX and "b" in machine.backups and "a" not in machine.backups
