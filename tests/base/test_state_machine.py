"""A small machine of tables passes the suite of all such machines; chunks are bounded, and releases agree until they differ."""

from __future__ import annotations

import pytest
from hypothesis import strategies as st

from loggos.base.errors import InternalError
from loggos.base.ids import Index, Stamps
from loggos.base.limits import SNAPSHOT_SLICE_BYTES
from loggos.base.state_machine import MALFORMED, REJECTED, Command, CommandRejectedError, TableStateMachine
from loggos.base.steps import run_steps
from loggos.base.table import Record, Table
from tests.base.machine_suite import CHECKS, Check, Driver


class Account(Record):
    name: str
    balance: int = 0


class Transfer(Record):
    index: int
    amount: int


class Open(Command, tag=1):
    name: str


class Move(Command, tag=2):
    source: str
    target: str
    amount: int


class Close(Command, tag=3):
    name: str


class Bank(TableStateMachine):
    ID = 77

    def __init__(self) -> None:
        self.accounts = Table(Account, lambda account: account.name)
        self.transfers = Table(Transfer, lambda transfer: transfer.index)
        super().__init__((self.accounts, self.transfers), {Open: self._open, Move: self._move, Close: self._close})

    def _open(self, command: Open, index: Index, stamps: Stamps) -> int:
        if command.name in self.accounts:
            raise CommandRejectedError(f"there is an account {command.name} already")
        self.accounts.put(Account(command.name, 10))
        return index

    def _move(self, command: Move, index: Index, stamps: Stamps) -> int:
        source, target = self.accounts.get(command.source), self.accounts.get(command.target)
        if source is None or target is None or source is target or source.balance < command.amount:
            raise CommandRejectedError("not two accounts, or too little on the first")
        self.accounts.put(Account(source.name, source.balance - command.amount))
        self.accounts.put(Account(target.name, target.balance + command.amount))
        self.transfers.put(Transfer(index, command.amount))
        return source.balance

    def _close(self, command: Close, index: Index, stamps: Stamps) -> int:
        account = self.accounts.get(command.name)
        if account is None or account.balance:
            raise CommandRejectedError(f"account {command.name} is not there, or not empty")
        self.accounts.drop(command.name)
        return 0


def commands() -> st.SearchStrategy[bytes]:
    names, amounts = st.sampled_from("abcdefgh"), st.integers(0, 12)
    one = st.one_of(st.builds(Open, names), st.builds(Move, names, names, amounts), st.builds(Close, names))
    return one.map(lambda command: command.encoded())


@pytest.mark.parametrize("check", CHECKS)
def test_tables(check: Check) -> None:
    check(Bank, commands())


def test_outcomes_say_what_was_done_and_why_not() -> None:
    driver = Driver(Bank)
    assert driver.run(Open("a").encoded()).marks == [1]
    refused = driver.run(Open("a").encoded())
    assert (refused.codes, refused.reason, refused.is_done) == ([REJECTED], "there is an account a already", False)
    assert driver.run(b"\x93\x09\x01\x02").codes == [MALFORMED]


def test_chunks_are_bounded_by_their_rows_and_by_their_bytes() -> None:
    bank = Bank()
    for number in range(5_000):
        bank.accounts.put(Account(str(number)))
    for number in range(10):
        bank.accounts.put(Account(str(number) + "x" * 200_000))
    chunks = list(bank.snapshot())
    assert [int.from_bytes(chunk[2:6], "big") for chunk in chunks[:-1]] == [2_000, 2_000, 1_002, 2, 2, 2, 2]
    assert max(map(len, chunks)) < SNAPSHOT_SLICE_BYTES + 200_100


class NewAccount(Record):
    name: str
    balance: int = 0
    owner: str = ""


class NewBank(TableStateMachine):
    """A later release: an account has an owner, and there is one more table."""

    ID = 77

    def __init__(self) -> None:
        self.accounts = Table(NewAccount, lambda account: account.name)
        self.transfers = Table(Transfer, lambda transfer: transfer.index)
        self.owners = Table(Account, lambda account: account.name)
        super().__init__((self.accounts, self.transfers, self.owners), {Open: self._open})

    def _open(self, command: Open, index: Index, stamps: Stamps) -> int:
        self.accounts.put(NewAccount(command.name, 10))
        return index


def test_two_releases_agree_until_the_newer_one_uses_what_the_older_does_not_know() -> None:
    old, new = Driver(Bank), Driver(NewBank)
    for driver in (old, new):
        driver.run(Open("a").encoded())
    assert old.machine.digest() == new.machine.digest()
    for one, other in ((old, new), (new, old)):
        run_steps(other.machine.restore_steps(list(one.machine.snapshot())))()
        assert one.machine.digest() == other.machine.digest()
    new.machine.tables[0].put(NewAccount("b", 0, "me"))
    assert old.machine.digest() != new.machine.digest()
    with pytest.raises(InternalError, match="run the release that wrote it"):
        run_steps(old.machine.restore_steps(list(new.machine.snapshot())))
