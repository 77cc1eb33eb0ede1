"""A machine on the log whose whole state is tables: its author writes commands and rules, the rest is here.

    class Stop(Command, tag=1):
        node: int

    class Fleet(TableMachine):
        ID = 9

        def __init__(self) -> None:
            self.parts = Table(Part, lambda part: part.node)
            super().__init__((self.parts,), {Stop: self._stop})

        def _stop(self, command: Stop, index: Index, stamps: Stamps) -> int:
            if command.node not in self.parts:
                raise Refused(f"there is no node {command.node}")
            self.parts.drop(command.node)
            return 0

Rules:
- A command takes one index. It is checked first, then done: a rule that raises `Refused` has changed nothing. What it gives is
  compared between the nodes, and told to whoever waits.
- What other machines may hear of it (`MAKES`), a rule says by `tell`, once it has changed the tables.
- A table has its place for good: new ones come at the end. One without rows is neither in a snapshot nor in the digest, so that
  releases with and without it agree until it is used.
- tests/base/machine_suite.py has the tests that every such machine must pass.

Snapshot: chunks of one table's rows each, table u8 and a msgpack array; the last one has the counts of all tables.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, Union

import msgspec

from loggos.base.errors import InternalError
from loggos.base.events import Event, EventType
from loggos.base.ids import Index, Stamps
from loggos.base.limits import RESTORE_STEP_ITEMS, SCRUB_SLICE_ITEMS, SNAPSHOT_SLICE_BYTES, SNAPSHOT_SLICE_ITEMS
from loggos.base.steps import DigestSteps, Steps, run_steps
from loggos.base.table import Record, Table

DONE: Final = 0
REJECTED: Final = -1
MALFORMED: Final = -2
EXPIRED: Final = -3  # it came after its end
_CHUNK: Final = struct.Struct(">BBI")  # table, msgpack's array 32, rows
_ARRAY_32: Final = 0xDD
_COUNTS: Final = 0xFF  # in the place of the table: the end
_ENCODER: Final = msgspec.msgpack.Encoder()


class Command(msgspec.Struct, frozen=True, gc=False, array_like=True, forbid_unknown_fields=True):
    """One command. `tag`: its number, for good. A new field has a default and comes at the end, with a new feature level."""

    def encoded(self) -> bytes:
        return _ENCODER.encode(self)


class CommandRejectedError(Exception):
    """A rule does not allow the command, and says why."""


class Outcome(msgspec.Struct, array_like=True):
    """What one command did. `codes`: DONE, or why not. `marks`: what the rule gave. `why`: for people."""

    codes: list[int]
    marks: list[int]
    reason: str = ""

    @property
    def is_done(self) -> bool:
        return self.codes[0] == DONE


class TableOutcomeCodec:
    """How outcomes cross to other processes (node/remote/codec.py)."""

    def __init__(self) -> None:
        self._decoder = msgspec.msgpack.Decoder(Outcome)

    def encode(self, outcome: Outcome, replies: bool) -> bytes:
        return _ENCODER.encode(outcome)

    def decode(self, data: bytes) -> Outcome:
        return self._decoder.decode(data)


CommandHandler = Callable[[Any, Index, Stamps], int]


class TableStateMachine:
    """See the module. `tables`: in their places. `rules`: by kind of command. Make it whole in `__init__`, without arguments."""

    ID = 0
    MAKES: Collection[EventType] = ()
    slice_items = SNAPSHOT_SLICE_ITEMS  # the most rows in a chunk

    def __init__(self, tables: Sequence[Table[Any, Any]], handlers: Mapping[type[Command], CommandHandler]) -> None:
        self.tables = tuple(tables)
        self._handlers = dict(handlers)
        union: Any = Union[tuple(handlers)]  # noqa: UP007 (made of values)
        self._decoder = msgspec.msgpack.Decoder(union)
        self._emitted: list[Event] = []  # by the last command

    def apply(self, first_index: Index, stamps: Stamps, command: bytes, answer: bool) -> Outcome:
        self._emitted.clear()
        try:
            decoded: Any = self._decoder.decode(command)
            mark = self._handlers[type(decoded)](decoded, first_index, stamps)
        except msgspec.MsgspecError as error:
            return Outcome([MALFORMED], [MALFORMED], str(error))
        except CommandRejectedError as rejection:
            return Outcome([REJECTED], [REJECTED], str(rejection))
        return Outcome([DONE], [mark])

    def emit(self, event: Event) -> None:
        """Other machines that hear its kind hear of it at this command's index."""
        self._emitted.append(event)

    def events(self, outcome: Outcome, kinds: Collection[EventType]) -> list[Event]:
        """Of the command that was applied last."""
        return [event for event in self._emitted if type(event) in kinds]

    # --- the state as bytes --------------------------------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """The state as it is when the first chunk is taken, in bounded chunks; none if there are no rows."""
        walks = [table.walk() for table in self.tables]
        counts = [len(table) for table in self.tables]
        for number, walk in enumerate(walks):
            while chunk := _encode_chunk(walk, self.slice_items, number):
                yield bytes(chunk)
        while counts and not counts[-1]:
            counts.pop()
        if counts:
            yield bytes((_COUNTS,)) + _ENCODER.encode(counts)

    def restore_steps(self, chunks: Iterable[bytes]) -> Steps:
        """Make a snapshot's state, of chunks as `snapshot` gave them, beside the present one. InternalError: it is not whole, or
        of another release."""
        tables = [table.empty_copy() for table in self.tables]
        try:
            yield from _load_chunks(tables, iter(chunks))
        except (msgspec.MsgspecError, IndexError) as error:
            what = f"a snapshot of machine {self.ID} holds what this release cannot read"
            raise InternalError(f"{what}: {error}: run the release that made it, or a newer one") from None

        def replace() -> None:
            for table, other in zip(self.tables, tables, strict=True):
                table.replace_contents(other)

        return replace

    def digest(self) -> int:
        return run_steps(self._hash_rows([iter(table) for table in self.tables]))

    def digest_steps(self) -> DigestSteps:
        """The same in bounded steps, the first of which does nothing but fix the state."""
        walks = [table.walk() for table in self.tables]
        yield
        return (yield from self._hash_rows(walks))

    def item_count(self) -> int:
        return sum(map(len, self.tables))

    def _hash_rows(self, walks: list[Iterator[Any]]) -> Generator[None, None, int]:
        """The rows of all tables in their order: rules may go by it."""
        total = hashlib.blake2b(digest_size=8)
        for number, walk in enumerate(walks):
            has_rows = False
            while chunk := _encode_chunk(walk, min(self.slice_items, SCRUB_SLICE_ITEMS), number):
                if not has_rows:
                    total.update(bytes((number,)))
                    has_rows = True
                total.update(memoryview(chunk)[_CHUNK.size :])
                yield
        return int.from_bytes(total.digest(), "big")


def _encode_chunk(walk: Iterator[Record], items_max: int, table: int) -> bytearray:
    """The next rows as a chunk, as many as a bounded piece of work; empty at the end."""
    chunk, count = bytearray(_CHUNK.size), 0
    encode_into = _ENCODER.encode_into
    for row in walk:
        encode_into(row, chunk, -1)
        count += 1
        if count == items_max or len(chunk) > SNAPSHOT_SLICE_BYTES:
            break
    if not count:
        return bytearray()
    _CHUNK.pack_into(chunk, 0, table, _ARRAY_32, count)
    return chunk


def _load_chunks(tables: list[Table[Any, Any]], chunks: Iterator[bytes]) -> Generator[None, None, None]:
    decoders = [msgspec.msgpack.Decoder(list[table.kind]) for table in tables]  # type: ignore[name-defined]
    counts: list[int] | None = None
    for chunk in chunks:
        if counts is not None:
            raise InternalError("a snapshot goes on after its end")
        if chunk[0] == _COUNTS:
            counts = msgspec.msgpack.decode(memoryview(chunk)[1:], type=list[int])
            yield
            continue
        table, rows = tables[chunk[0]], decoders[chunk[0]].decode(memoryview(chunk)[1:])
        for first in range(0, len(rows), RESTORE_STEP_ITEMS):
            yield
            for row in rows[first : first + RESTORE_STEP_ITEMS]:
                table.put(row)
    found = [len(table) for table in tables]
    if counts is None and any(found):
        raise InternalError("a snapshot ends before its last chunk")
    if counts is not None and found != counts + [0] * (len(found) - len(counts)):
        raise InternalError(f"a snapshot holds {found} rows, and should have {counts}")
