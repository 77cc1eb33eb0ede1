"""Long-running work as a generator that yields wherever the event loop may run other tasks.

A caller that needs the result at once runs all steps with `run_steps`. A task on the event loop pauses between steps. Input that
arrives gradually is passed through a `ChunkFeed`. A `Steps` generator returns a function that installs its result.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from typing import TypeVar

from loggos.base.errors import InternalError

Result = TypeVar("Result")
Steps = Generator[None, None, Callable[[], None]]
DigestSteps = Generator[None, None, int | None]  # returns a digest, or None if other work preempted it


def run_steps(steps: Generator[None, None, Result]) -> Result:
    """Run all steps without pausing, and return the result."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            result: Result = stop.value
            return result


class ChunkFeed(Iterator[bytes]):
    """An iterator that passes chunks to steps which consume at most one chunk each.

    The driver supplies each chunk just before it is needed, so at most two chunks are in memory.
    """

    def __init__(self) -> None:
        self._chunk: bytes | None = None
        self._has_ended = False

    @property
    def is_full(self) -> bool:
        """Whether a chunk is waiting to be consumed."""
        return self._chunk is not None

    def put(self, chunk: bytes) -> None:
        """Supply the next chunk. The previous one must have been consumed."""
        assert self._chunk is None
        self._chunk = chunk

    def end(self) -> None:
        """Signal that no more chunks follow."""
        self._has_ended = True

    def __next__(self) -> bytes:
        chunk = self._chunk
        self._chunk = None
        if chunk is not None:
            return chunk
        if self._has_ended:
            raise StopIteration
        raise InternalError("one step consumed a second chunk: yield after each chunk")


async def run_steps_on_chunks(
    make: Callable[[Iterator[bytes]], Generator[None, None, Result]],
    chunks: AsyncIterator[bytes],
    pause: Callable[[], Awaitable[None]],
) -> Result:
    """Run the steps of `make(feed)` as `chunks` arrive, awaiting `pause` after each step, and return the result."""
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
