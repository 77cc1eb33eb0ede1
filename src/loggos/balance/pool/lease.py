"""A lease: one request's hold on one end point, from choosing to the outcome.

    async with pool.lease() as endpoint: ...          with pool.lease() as endpoint: ...

The outcome is what the block did: it ended (well), it raised (the end point failed, unless the error shows that it is not to
blame: see error_attribution.py), it was cancelled (given up: no verdict). `failed`, `succeeded`, `given_up` and `report` say it explicitly.
A lease is used once, by one task or thread, and is given back exactly once; one that is dropped while it is open is found by the
garbage collector and given back without a verdict.
"""

from __future__ import annotations

from types import TracebackType
from typing import TYPE_CHECKING

from loggos.balance.pool.errors import PoolError
from loggos.balance.types import Endpoint, Report

if TYPE_CHECKING:
    from loggos.balance.guards.deadline import Deadline
    from loggos.balance.pool.core import Assignment
    from loggos.balance.pool.pool import Pool


class Lease:
    """See the module. Made by `Pool.lease`."""

    __slots__ = (
        "__weakref__", "_is_repeat", "_avoid", "_deadline", "_assignment", "_key", "_ok", "_pool", "_report", "_abandoned", "_used", "unsent",
    )  # fmt: skip

    def __init__(
        self, pool: Pool, key: bytes | None, avoid: tuple[str, ...], deadline: Deadline | None = None, *, again: bool = False
    ) -> None:
        self._pool = pool
        self._key = key
        self._avoid = avoid
        self._deadline = deadline
        self._is_repeat = again
        self._assignment: Assignment | None = None
        self._ok: bool | None = None
        self._abandoned = False
        self._report: Report | None = None
        self._used = False
        self.unsent = True  # an error that says that nothing was sent may be believed

    # --- what the request found out ------------------------------------------------------------------------------------

    @property
    def endpoint(self) -> Endpoint:
        """Where the request goes. PoolError: the lease was not entered."""
        if self._assignment is None:
            raise PoolError(f"a lease of pool {self._pool.name} has no end point until it is entered: `with` or `async with`")
        return self._assignment.endpoint

    def report(self, report: Report | None) -> None:
        """What the end point said of its load; None changes nothing."""
        if report is not None:
            self._report = report

    def failed(self) -> None:
        """The end point did not serve the request, although nothing was raised (a 503, an error in the reply)."""
        self._ok = False

    def succeeded(self) -> None:
        """The end point served the request, whatever is raised."""
        self._ok = True

    def given_up(self) -> None:
        """The end point had no part in the outcome, whatever is raised: no verdict."""
        self._abandoned = True

    def stay(self) -> None:
        """The request was served, and what it began (a websocket) keeps the end point busy until `close`. That time is not its
        latency, and the end no outcome."""
        assert self._assignment is not None and not self._assignment.is_settled
        self._assignment = self._pool.core.keep_busy(self._assignment, self._report)
        self._ok, self._abandoned = None, True

    def reached(self) -> None:
        """The end point has had the request; where a redirect of it cannot be sent, it was sent nevertheless."""
        self.unsent = False

    @property
    def excused(self) -> bool:
        """`succeeded` or `given_up` was said: what is raised has nothing to do with the end point."""
        return self._abandoned or self._ok is True

    def blames(self, error: BaseException) -> bool:
        """Whether an error that ends the request speaks against the end point."""
        return not self.excused and self._pool.blame(error)

    # --- taking and giving back ----------------------------------------------------------------------------------------

    def close(self, error: BaseException | None = None) -> None:
        """The request is over, with this error or without. Calling it again does nothing."""
        assignment = self._assignment
        if assignment is None or assignment.is_settled:
            return
        ok = self._ok
        if ok is None and not self._abandoned:
            ok = True if error is None else False if self.blames(error) else None
        self._pool.core.release(assignment, ok, self._report)

    def __enter__(self) -> Endpoint:
        self._mark_used()
        if not self._pool.upkeep.idle:
            self._pool.upkeep.begin_in_thread()
        return self._acquire(in_loop=False)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close(error)

    async def __aenter__(self) -> Endpoint:
        self._mark_used()
        if not self._pool.upkeep.idle:
            await self._pool.upkeep.begin()
        return self._acquire(in_loop=True)

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close(error)

    def _mark_used(self) -> None:
        if self._used:
            raise PoolError(f"a lease of pool {self._pool.name} is entered twice: call pool.lease() for every request")
        self._used = True

    def _acquire(self, *, in_loop: bool) -> Endpoint:
        self._assignment = self._pool.core.acquire(self._key, self._avoid, self._deadline, is_repeat=self._is_repeat)
        self._pool.upkeep.send_probes(in_loop=in_loop)
        return self._assignment.endpoint

    def __del__(self) -> None:
        assignment = getattr(self, "_assignment", None)
        if assignment is not None and not assignment.is_settled:
            self._pool.core.abandon(assignment)
