"""Long work in steps: a generator that pauses where a loop may turn, and at last gives what puts its result in place.

Whoever needs the result at once takes all steps; the loop's own tasks take a turn between them. What the work is made of may come
bit by bit, through a `ChunkFeed`. Knows nothing of the work.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from typing import TypeVar

from loggos.base.errors import InternalError

Result = TypeVar("Result")
Steps = Generator[None, None, Callable[[], None]]
DigestSteps = Generator[None, None, int | None]  # a digest, unless it had to give way to other work


def run_steps(steps: Generator[None, None, Result]) -> Result:
    """Take every step now."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            result: Result = stop.value
            return result


class ChunkFeed(Iterator[bytes]):
    """Chunks for steps that take at most one between two pauses: whoever drives them puts the next one in before it is needed, so
    that no more than two are ever held."""

    def __init__(self) -> None:
        self._chunk: bytes | None = None
        self._has_ended = False

    @property
    def is_full(self) -> bool:
        return self._chunk is not None

    def put(self, chunk: bytes) -> None:
        assert self._chunk is None
        self._chunk = chunk

    def end(self) -> None:
        self._has_ended = True

    def __next__(self) -> bytes:
        chunk, self._chunk = self._chunk, None
        if chunk is not None:
            return chunk
        if self._has_ended:
            raise StopIteration
        raise InternalError("a second chunk was taken in one step: pause after each")


async def run_steps_on_chunks(
    make: Callable[[Iterator[bytes]], Generator[None, None, Result]],
    chunks: AsyncIterator[bytes],
    pause: Callable[[], Awaitable[None]],
) -> Result:
    """Take the steps of `make(feed)` while its chunks arrive, with a pause after each."""
    feed = ChunkFeed()
    steps = make(feed)
    try:
        async for chunk in chunks:
            feed.put(chunk)
            while feed.is_full:
                next(steps)
                await pause()
        feed.end()
        while True:
            next(steps)
            await pause()
    except StopIteration as stop:
        result: Result = stop.value
        return result
