"""Records the log as the nodes apply it. The first node to apply a command defines the entry, and the others are compared with
it.

Commands are decoded here, independently of the state machine, into the checkers' values. A client's xid numbers its operation, so
entries are matched exactly. Any difference between nodes at the same index is a violation.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any

from loggos.base.errors import FrameError
from loggos.base.ids import Index, Stamps
from loggos.coordination import commands
from loggos.coordination.commands import Outcome
from loggos.coordination.zookeeper import codec
from loggos.coordination.zookeeper.codec import INT32, REQUEST_HEAD, Reader
from loggos.node.registry import FastPath, StateMachineRegistry
from loggos.sim.checkers.history import ATTACH, OK, REAP, Applied, Request, Violation

DIFFERENCES_MAX = 20
RECENT_MAX = 48  # the number of recent client commands that the `echo` fault chooses from


def decode_request(opcode: int, reader: Reader) -> Request:
    """Decode a write's body into the checkers' `Request`. Opcodes that the workload does not send get the kind "other"."""
    if opcode in (codec.OP_CREATE, codec.OP_CREATE2, codec.OP_CREATE_CONTAINER):
        path, data = reader.buffer().decode(), reader.buffer()
        reader.acl()
        flags = reader.int32()
        is_container = opcode == codec.OP_CREATE_CONTAINER
        return Request("create", path, data, ephemeral=bool(flags & 1), sequential=bool(flags & 2), container=is_container)
    if opcode == codec.OP_DELETE:
        return Request("delete", reader.buffer().decode(), version=reader.int32())
    if opcode == codec.OP_SET_DATA:
        return Request("set", reader.buffer().decode(), reader.buffer(), version=reader.int32())
    if opcode == codec.OP_CHECK:
        return Request("check", reader.buffer().decode(), version=reader.int32())
    if opcode == codec.OP_CLOSE_SESSION:
        return Request("close")
    if opcode == codec.OP_MULTI:
        return Request("multi", parts=tuple(_decode_parts(reader)))
    return Request("other")


def _decode_parts(reader: Reader) -> list[Request]:
    parts: list[Request] = []
    while True:
        opcode, done, _ = reader.int32(), reader.boolean(), reader.int32()
        if done:
            return parts
        parts.append(decode_request(opcode, reader))


class LogRecorder:
    """The log of one run. `on_answer` is called if the first node to apply a command also replies to its client."""

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self.on_answer: Callable[[int], None] = lambda node: None
        self.log: list[Applied] = []
        self.differences: list[Violation] = []
        self._first: dict[int, tuple[bytes, tuple[int, ...]]] = {}  # by first index
        self._newest = (0, Index(0))  # the newest index, with the node that applied it first
        self.last = 0
        self.recent: deque[bytes] = deque(maxlen=RECENT_MAX)  # clients' commands

    def applied(self, node: int, first: Index, command: bytes, outcome: Any, machine: int = commands.MACHINE_ID) -> None:
        """Record a command that a node has applied, or compare it with the recorded one."""
        if not outcome.codes:
            return
        seen = self._first.get(first)
        codes = tuple(outcome.codes)
        if seen is not None:
            if seen != (command, codes) and len(self.differences) < DIFFERENCES_MAX:
                self.differences.append(Violation("agreement", f"node {node} differs from another node at index {first}"))
            return
        self._first[first] = (command, codes)
        if first != self.last + 1:
            self.differences.append(Violation("gap", f"node {node} applied {first} before any node applied {self.last + 1}"))
        self.last = first + len(codes) - 1
        self._newest = (node, first)
        if machine != commands.MACHINE_ID:  # another service's command, which that service's checkers interpret
            self.log.extend(Applied(first + n, 0, Request("other"), code, 0, self._now()) for n, code in enumerate(codes))
            return
        self.log.extend(self._entries(first, command, outcome))
        if outcome.replies:
            self.on_answer(node)

    def reply_due(self, node: int, index: Index) -> None:
        """Record that a node replies to the command that it applied at `index` on the fast path."""
        if self._newest == (node, index):
            self.on_answer(node)

    def _entries(self, first: Index, command: bytes, outcome: Outcome) -> list[Applied]:
        kind = command[0]
        if kind == commands.REQUESTS:
            self.recent.append(command)
            return self._request_entries(first, command, outcome)
        if kind == commands.EXPIRE:
            return self._expire_entries(first, command, outcome)
        if kind == commands.REAP:
            return self._reap_entries(first, command, outcome)
        return [Applied(first, outcome.session, Request(ATTACH), OK, 0, self._now())]

    def _request_entries(self, first: Index, command: bytes, outcome: Outcome) -> list[Applied]:
        _, session, _, first_sequence, count = commands.REQUESTS_HEADER.unpack_from(command)
        skipped = outcome.first_sequence - first_sequence  # duplicates
        assert count - skipped == len(outcome.codes), (count, skipped, outcome)
        entries, at = [], commands.REQUESTS_HEADER.size
        for number in range(count):
            length, xid, opcode = REQUEST_HEAD.unpack_from(command, at)
            end = at + INT32.size + length
            if number >= skipped:
                position = number - skipped
                try:
                    request = decode_request(opcode, Reader(command, at + REQUEST_HEAD.size, end))
                except FrameError:
                    request = Request("other")
                index = first + position
                entries.append(Applied(index, session, request, outcome.codes[position], xid, self._now()))
            at = end
        return entries

    def _expire_entries(self, first: Index, command: bytes, outcome: Outcome) -> list[Applied]:
        """Return one entry per expired session. A session that had been active meanwhile took no index."""
        _, count = commands.EXPIRE_HEADER.unpack_from(command)
        at, size = commands.EXPIRE_HEADER.size, commands.EXPIRE_ITEM.size
        items = [commands.EXPIRE_ITEM.unpack_from(command, at + number * size) for number in range(count)]
        last_seen = dict(items)
        ended = zip(outcome.ended, outcome.codes, strict=True)
        return [
            Applied(first + number, session, Request("expire"), code, 0, self._now(), last_seen[session])
            for number, (session, code) in enumerate(ended)
        ]

    def _reap_entries(self, first: Index, command: bytes, outcome: Outcome) -> list[Applied]:
        """Return one entry per deleted container, as the outcome's events list them."""
        pzxids = dict(commands.decode_reap(command))
        deleted = [event.path for event in outcome.events]
        return [
            Applied(first + number, 0, Request(REAP, path.decode(), version=pzxids[path]), code, 0, self._now())
            for number, (path, code) in enumerate(zip(deleted, outcome.codes, strict=True))
        ]


def fast_path_outcome(batch: bytes, at: int) -> Outcome:
    """Return the outcome of a command that was applied on the fast path."""
    _, session, generation, first_sequence, _ = commands.REQUESTS_HEADER.unpack_from(batch, at)
    return Outcome([OK], session, generation, first_sequence)


def recording_registry(base: type[StateMachineRegistry], node: int, recorder: LogRecorder) -> type[StateMachineRegistry]:
    """Return a registry subclass that reports to the recorder what `node` applies."""

    class RecordingRegistry(base):  # type: ignore[valid-type,misc]
        def notify_outcome(self, machine_id: int, command: bytes, outcome: Any, first: Index) -> None:
            recorder.applied(node, first, command, outcome, machine_id)
            super().notify_outcome(machine_id, command, outcome, first)

        def fast_path(self, machine_id: int) -> FastPath | None:
            way: FastPath | None = super().fast_path(machine_id)
            if way is None:
                return None

            def recorded(batch: bytes, at: int, end: int, index: Index, stamps: Stamps) -> tuple[Any, ...] | None:
                plain = way(batch, at, end, index, stamps)
                if plain is not None:
                    recorder.applied(node, index, batch[at:end], fast_path_outcome(batch, at))
                return plain

            return recorded

        def notify_fast_outcome(self, machine_id: int, index: Index, plain: object) -> None:
            recorder.reply_due(node, index)
            super().notify_fast_outcome(machine_id, index, plain)

    return RecordingRegistry
