"""Running measurements and their results, as they are stored on the log. Rates are in thousandths of a request a second."""

from __future__ import annotations

from loggos.base.table import Record


class Measurement(Record, frozen=True):
    """The load that one replica of a revision took within its objective.

    `limit` says what bound it: "cpu", "cpu_limit", "node" (the machine's CPU), "waiting" (its workers, a lock or a pool),
    "shared" (a service that it `uses`), or "" if that is unknown.
    """

    service: str
    revision: int
    wall_ms: int
    is_live: bool  # with visitors' requests, and not with GETs of `paths`
    requests_milli: int
    is_lower_bound: bool = False  # the objective still held at the highest load that could be tried
    limit: str = ""
    cpu_us: int = 0  # of the replica, for each request
    shared: str = ""  # the used service that saturates first, or "" if none was seen to grow with the load
    shared_milli: int = 0  # the load of all replicas together at which it does
    paths: tuple[str, ...] = ()

    @property
    def requests_per_s(self) -> float:
        """The load that one replica took."""
        return self.requests_milli / 1000


class Measuring(Record, frozen=True):
    """A measurement that is running. It ends, and its `spares` are stopped, at the latest when its agent is fenced."""

    service: str
    id: str
    revision: int
    node: int
    epoch: int
    user: str = ""
    spares: tuple[str, ...] = ()  # the temporary tasks that are copies of a replica without visitors
