"""One sink is killed, paused or loses a reply at each of its file and znode operations, while a second one works on."""

import io
from contextlib import suppress

import pytest

from loggos.analytics.tables.file_io import TableFileIO
from loggos.analytics.tables.pointers import Pointers
from loggos.analytics.tables.policy import DAY_MS
from loggos.analytics.tables.sink import Sink, SinkOptions, store_of
from loggos.analytics.tables.store import Commit, TableStore
from loggos.client.errors import OutcomeUnknown, VersionChanged
from tests.analytics.tables.kit import Clock, Numbers, column, new_name, summary

pytestmark = pytest.mark.process
FAULTS = ["kill", "short_pause", "long_pause", "lost_request", "lost_reply", "late_request"]


class Killed(BaseException):
    pass


class Stepped:
    """Passes each call of the target's methods through `step`. A file is written in the step that closes it."""

    def __init__(self, target, step):
        self._target = target
        self._step = step

    @property
    def api(self):
        return Stepped(self._target.api, self._step)

    def open(self, path, mode):
        return PendingFile(self, path)

    def __getattr__(self, method):
        return lambda *arguments, **options: self._step(method, lambda: getattr(self._target, method)(*arguments, **options))


class PendingFile(io.BytesIO):
    def __init__(self, fs, path):
        super().__init__()
        self._fs = fs
        self._path = path

    def __exit__(self, kind, *_):
        if kind is not None:
            super().close()
        self.close()

    def close(self):
        if not self.closed:
            data = self.getvalue()
            super().close()
            self._fs.pipe_file(self._path, data)


class Scenario:
    """The victim creates a table, appends, merges, expires snapshots and deletes files. Its step number `at` has the fault."""

    def __init__(self, client, fault="", at=-1, store=TableStore):
        self.client = client
        self.fault = fault
        self.at = at
        self.steps = []
        self.in_flight = []
        self.name = new_name()
        self.clock = Clock()
        self.source = Numbers()
        files = TableFileIO(fs=Stepped(client.fs, self.step))
        self.victim = self.sink(store(Stepped(Pointers(client), self.step), files, self.name))
        self.other = self.sink(store_of(client, self.name))

    def sink(self, store):
        return Sink(self.source, store, SinkOptions(), now_ms=self.clock)

    def step(self, method, operation):
        self.steps.append(method)
        if method in ("create", "swap") and self.in_flight:  # The delayed request arrives at the worst moment.
            with suppress(VersionChanged, FileNotFoundError):
                self.in_flight.pop()()
        if self.fault == "kill" and len(self.steps) > self.at:
            raise Killed
        return getattr(self, self.fault)(operation) if len(self.steps) - 1 == self.at else operation()

    def short_pause(self, operation):
        self.advance(self.other, records=1, days=0)
        return operation()

    def long_pause(self, operation):
        self.advance(self.other, records=1, days=2)
        self.advance(self.other, records=0, days=2)
        return operation()

    def lost_request(self, operation):
        raise OutcomeUnknown

    def lost_reply(self, operation):
        operation()
        raise OutcomeUnknown

    def late_request(self, operation):
        self.in_flight.append(operation)
        raise OutcomeUnknown

    def advance(self, sink, records, days):
        self.source.end += records
        self.clock.ms += days * DAY_MS
        sink.round()

    def run(self):
        with suppress(Killed):
            for records, days in ((3, 0), (2, 0), (0, 1), (0, 1)):
                with suppress(VersionChanged, OutcomeUnknown, FileNotFoundError):  # After these, `Sink.run` starts a new round.
                    self.advance(self.victim, records, days)
        self.advance(self.other, records=1, days=1)
        self.advance(self.other, records=0, days=1)
        self.advance(self.other, records=0, days=1)
        where = f"{self.fault} at step {self.at} of {self.steps}"
        assert len(self.steps) > self.at, where
        assert column(self.client, self.name) == list(range(self.source.end)), where
        table = summary(self.client, self.name)
        assert table["rows"] == self.source.end, where
        assert len(self.client.fs.glob(f"/tables/{self.name}/*/data/*")) == table["files"], where
        return self.steps


@pytest.fixture(scope="module")
def steps(client):
    found = Scenario(client).run()
    assert {"create", "swap", "find", "pipe_file", "cat_file", "listing", "rm_file"} <= set(found)
    return found


def commits(steps):
    return [at for at, method in enumerate(steps) if method in ("create", "swap")]


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_in_the_commit_of_an_append_or_a_merge(client, steps, fault):
    for at in commits(steps)[2::2]:
        Scenario(client, fault, at).run()


@pytest.mark.full
@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_at_every_step(client, steps, fault):
    print(f"{len(steps)} steps")
    for at in range(len(steps)):
        Scenario(client, fault, at).run()


class RetriesCommits(TableStore):
    """Appends its files on top of the winner of a conflict, as pyiceberg does by default (against rule S3)."""

    def swap(self, base, metadata):
        try:
            return super().swap(base, metadata)
        except VersionChanged:
            retry = Commit(self, self.load())
            manifest = self.manifests(metadata.current_snapshot())[-1]
            retry.added = [entry.data_file for entry in manifest.fetch_manifest_entry(self.io)]
            return retry.publish(metadata.last_updated_ms)


class CleansUpAfterUnknownOutcome(TableStore):
    """Takes a lost reply for a conflict (against rule S4)."""

    def swap(self, base, metadata):
        try:
            return super().swap(base, metadata)
        except OutcomeUnknown:
            raise VersionChanged from None


class CommitsOffsetsFirst(TableStore):
    """Commits the offsets and then the rows (against rule S1)."""

    def swap(self, base, metadata):
        return super().swap(super().swap(base, base.metadata.model_copy(update={"properties": metadata.properties})), metadata)


class OverwritesTheWinner(TableStore):
    """Commits on top of whatever version the table has (against rule S2)."""

    def swap(self, base, metadata):
        return super().swap(self.load(), metadata)


@pytest.mark.parametrize(
    ("bug", "fault", "steps_before_commit"),
    [
        (RetriesCommits, "short_pause", 0),
        (CleansUpAfterUnknownOutcome, "lost_reply", 0),
        (CommitsOffsetsFirst, "kill", 0),
        (OverwritesTheWinner, "long_pause", 2),
    ],
)
def test_planted_bugs_are_caught(client, bug, fault, steps_before_commit):
    at = commits(Scenario(client, store=bug).run())[2] - steps_before_commit
    with pytest.raises((AssertionError, FileNotFoundError)):
        Scenario(client, fault, at, bug).run()


def test_a_commit_does_not_land_in_a_recreated_table_with_the_same_version(client, name):
    store = store_of(client, name)
    Sink(Numbers(5), store, SinkOptions()).round()
    old = store.load()
    Pointers(client).purge(old.pointer)
    Sink(Numbers(2), store, SinkOptions()).round()
    assert store.load().pointer.version == old.pointer.version
    with pytest.raises(VersionChanged):
        store.swap(old, old.metadata)
    assert column(client, name) == [0, 1]
