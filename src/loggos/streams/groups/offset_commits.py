"""Offsets on their way to the log. What comes from any consumer while a command is out goes with the next one: a busy broker has
fewer and larger commands, and a quiet one waits for nobody."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING

from msgspec.structs import replace

from loggos.base.errors import NotReadyError, OverloadedError
from loggos.base.interfaces import Priority
from loggos.base.limits import OFFSET_COMMIT_BYTES_MAX
from loggos.base.state_machine import Outcome
from loggos.protocols.kafka.errors import Code
from loggos.streams.groups.rules import CommitOffsets, Groups, OffsetCommit

if TYPE_CHECKING:
    from loggos.streams.broker import BrokerContext

Waiting = tuple[OffsetCommit, "asyncio.Future[Code]"]


class OffsetCommitBatcher:
    def __init__(self, context: BrokerContext, log: Groups) -> None:
        self._context, self._log = context, log
        self._waiting: deque[Waiting] = deque()
        self._is_in_flight = False
        self._last: dict[str, asyncio.Future[Code]] = {}  # of each group that has some on their way

    async def commit(self, commit: OffsetCommit) -> Code:
        """What became of it. Of more positions than a command may have, the first piece that fails says it."""
        if _names_size(commit) > OFFSET_COMMIT_BYTES_MAX:
            return Code.INVALID_COMMIT_OFFSET_SIZE
        codes = [self._enqueue(piece) for piece in _split(replace(commit, node=self._context.config.id))]
        found = [await code for code in codes]
        return next((code for code in found if code != Code.NONE), Code.NONE)

    async def wait_for_group(self, group: str) -> None:
        """Wait for those of the group that are on their way. Clients send what follows a commit without waiting for its answer,
        and count on the order: one that is overtaken by the next generation is refused."""
        if group in self._last:
            await asyncio.shield(self._last[group])

    def _enqueue(self, commit: OffsetCommit) -> asyncio.Future[Code]:
        code: asyncio.Future[Code] = self._context.env.loop.create_future()
        self._waiting.append((commit, code))
        self._last[commit.group] = code
        if not self._is_in_flight:
            self._is_in_flight = True
            self._context.env.loop.call_soon(self._send)
        return code

    def _send(self) -> None:
        """As many as one command may have."""
        taken: list[Waiting] = []
        bytes_left = OFFSET_COMMIT_BYTES_MAX
        while self._waiting and (not taken or _size(self._waiting[0][0]) <= bytes_left):
            taken.append(self._waiting.popleft())
            bytes_left -= _size(taken[-1][0])
        self._is_in_flight = bool(taken)
        if not taken:
            return

        def answer(outcome: Outcome | None) -> None:
            for commit, code in taken:
                if self._last.get(commit.group) is code:
                    del self._last[commit.group]
                if not code.done():  # the copy of the log is just behind this command
                    code.set_result(Code.COORDINATOR_NOT_AVAILABLE if outcome is None else self._log.commit_error(commit))
            self._send()

        command = CommitOffsets(tuple([commit for commit, _ in taken])).encoded()
        try:
            self._context.log.propose(self._context.machine.ID, command, answer, priority=Priority.OFFSETS)
        except (NotReadyError, OverloadedError):
            self._context.env.loop.call_soon(answer, None)


def _size(commit: OffsetCommit) -> int:
    """In bytes, about."""
    return 200 + _names_size(commit) + sum([100 + len(position.metadata) for position in commit.positions])


def _names_size(commit: OffsetCommit) -> int:
    return len(commit.group) + len(commit.member) + len(commit.instance or "")


def _split(commit: OffsetCommit) -> Iterator[OffsetCommit]:
    """Each fits into a command."""
    size, first = 0, 0
    for at, position in enumerate(commit.positions):
        size += 100 + len(position.metadata)
        if size > OFFSET_COMMIT_BYTES_MAX:
            yield replace(commit, positions=commit.positions[first:at])
            size, first = 0, at
    yield replace(commit, positions=commit.positions[first:])
