"""Two producers fight for one transactional id over two partitions, in any order of events: a reader of committed records sees
all of those, and nothing else. Markers and completions come late, and more than once."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from loggos.streams.log.batch_header import CONTROL, TRANSACTIONAL, BatchHeader, header
from loggos.streams.log.markers import MARKER_NUMBERS, Marker, marker_batch, marker_of
from loggos.streams.log.producers import Aborted, Producers
from loggos.streams.topics.table_rows import PartitionKey
from loggos.streams.transactions.commands import AbortTimedOut, AddToTxn, EndTxn, MarkersWritten
from loggos.streams.transactions.table_rows import ProducerIdentity, TransactionState
from tests.streams.transactions.test_commands import P0, P1, Log

PLACES: Final = (P0, P1)


class Transaction:
    def __init__(self) -> None:
        self.is_committed = False


class Place:
    """A partition. `wrote`: whose record each offset has; None: a marker."""

    def __init__(self, producers: Producers) -> None:
        self.producers = producers
        self.batches: list[tuple[BatchHeader, bytes]] = []
        self.wrote: list[Transaction | None] = []
        self.watermark = 0

    def append(self, batch: BatchHeader, records: bytes, transaction: Transaction | None) -> None:
        batch = replace(batch, base=len(self.wrote))
        self.producers.appended(batch, records)
        self.batches.append((batch, records))
        self.wrote.append(transaction)

    def read(self) -> list[Transaction | None]:
        """As consumers do (Fetcher of Apache Kafka)."""
        end = self.producers.stable_end(self.watermark)
        aborted = sorted(self.producers.aborted_between(0, end), key=lambda each: each.first)
        silenced, seen = set[int](), list[Transaction | None]()
        for batch, records in self.batches[:end]:
            while aborted and aborted[0].first <= batch.base:
                silenced.add(aborted.pop(0).producer)
            marker = marker_of(records, 0) if batch.is_control else None
            if marker is not None and not marker.is_commit:
                silenced.discard(batch.producer)
            elif marker is None and batch.producer not in silenced:
                seen.append(self.wrote[batch.base])
        assert seen == [each for each in self.wrote[:end] if each is not None and each.is_committed], (
            "what was committed, and no more"
        )
        return seen


class Client:
    def __init__(self) -> None:
        self.identity: ProducerIdentity | None = None
        self.transaction = Transaction()
        self.sequences = dict.fromkeys(PLACES, 0)


class Fight:
    def __init__(self, producers: type[Producers] = Producers) -> None:
        self.log, self.clients = Log(), (Client(), Client())
        self.places = {key: Place(producers()) for key in PLACES}
        self.reported: list[MarkersWritten] = []

    def begin(self, client: Client, key: PartitionKey) -> None:
        identity = self.log.begin()
        if isinstance(identity, ProducerIdentity):
            client.__init__()  # type: ignore[misc]
            client.identity = identity

    def write(self, client: Client, key: PartitionKey) -> None:
        identity = client.identity
        if (
            identity is None
            or self.log.request(AddToTxn("x", identity, (key,)))
            or not self.log.transactions.may_write(*key, identity)
        ):
            return
        place, sequence = self.places[key], client.sequences[key]
        batch = BatchHeader(0, 100, 0, 2, 0, TRANSACTIONAL, 0, 0, 0, identity.producer, identity.epoch, sequence, 1)
        assert place.producers.find_duplicate(batch) is None
        place.append(batch, b"", client.transaction)
        client.sequences[key] += 1

    def commit(self, client: Client, key: PartitionKey) -> None:
        self._end(client, True)

    def abort(self, client: Client, key: PartitionKey) -> None:
        self._end(client, False)

    def _end(self, client: Client, is_commit: bool) -> None:
        is_open = self.log.transactions.ids.get("x") is not None and self.log.state is TransactionState.ONGOING
        if client.identity is not None and is_open and self.log.request(EndTxn("x", client.identity, is_commit)) == 0:
            client.transaction.is_committed = is_commit
            client.transaction = Transaction()

    def overrun(self, client: Client, key: PartitionKey) -> None:
        row = self.log.transactions.ids.get("x")
        if row is not None:
            self.log.request(AbortTimedOut((("x", row.number),)))

    def mark(self, client: Client, key: PartitionKey) -> None:
        """The leader writes a missing marker (marker_writer.py)."""
        for joined in self.log.transactions.joined_in.of(key):
            row, place = self.log.transactions.ids["x"], self.places[key]
            if not row.state.is_decided or row.marker is None:
                continue
            known = place.producers.known.get(joined[2])
            if known is None or known.last_marker[0] != row.number or known.transaction_start >= 0:
                marker = Marker(row.state is TransactionState.COMMITTING, row.number % MARKER_NUMBERS)
                batch = bytes(marker_batch(row.marker.producer, row.marker.epoch, marker, 0))
                assert header(batch).attributes & CONTROL
                place.append(header(batch), batch, None)
            self.reported.append(MarkersWritten(((*joined, row.number),)))

    def redeliver(self, client: Client, key: PartitionKey) -> None:
        """All that was ever said arrives, once more."""
        for reported in self.reported:
            self.log.request(reported)

    def sync(self, client: Client, key: PartitionKey) -> None:
        self.places[key].watermark = len(self.places[key].wrote)

    def settle(self) -> None:
        """In the end nothing is open."""
        self.begin(self.clients[0], P0)
        for key in PLACES:
            self.mark(self.clients[0], key)
            self.sync(self.clients[0], key)
        self.redeliver(self.clients[0], P0)
        assert not self.log.state.is_decided
        for place in self.places.values():
            place.read()
            assert place.producers.stable_end(place.watermark) == len(place.wrote)


STEPS: Final[tuple[Callable[[Fight, Client, PartitionKey], None], ...]] = (
    Fight.begin,
    Fight.write,
    Fight.write,
    Fight.write,
    Fight.commit,
    Fight.commit,
    Fight.abort,
    Fight.overrun,
    Fight.mark,
    Fight.mark,
    Fight.redeliver,
    Fight.sync,
    Fight.sync,
)
Plan = list[tuple[int, int, int]]
PLANS: Final = st.lists(st.tuples(st.integers(0, len(STEPS) - 1), st.integers(0, 1), st.integers(0, 1)), min_size=10, max_size=80)


def fight(made: Fight, plan: Plan) -> None:
    made.begin(made.clients[0], P0)
    for step, client, place in plan:
        STEPS[step](made, made.clients[client], PLACES[place])
        made.places[PLACES[place]].read()
    made.settle()


@given(PLANS)
def test_readers_see_what_was_committed_and_nothing_else(plan: Plan) -> None:
    fight(Fight(), plan)


class Hasty(Producers):
    """Open transactions do not hold readers back."""

    def stable_end(self, watermark: int) -> int:
        return watermark


class Forgetful(Producers):
    """What was aborted is not listed."""

    def aborted_between(self, start: int, end: int) -> list[Aborted]:
        return []


@pytest.mark.parametrize("planted", [Hasty, Forgetful])
def test_planted_bugs_are_found(planted: type[Producers]) -> None:
    @settings(phases=[Phase.generate])
    @given(PLANS)
    def search(plan: Plan) -> None:
        fight(Fight(planted), plan)

    with pytest.raises(AssertionError):
        search()
