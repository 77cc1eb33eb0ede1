"""The interfaces between an agent and a service that Loggos operates, such as Redis.

A *part* is a module in such a managed service's package. databases/kinds.py lists the parts, and imports them. Each protocol here
describes one part. `Host` is what the agent passes to their functions.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, NamedTuple, Protocol

if TYPE_CHECKING:
    from pathlib import Path

    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.agent.needs import Examination
    from loggos.fleet.runner.interface import Launch
    from loggos.fleet.specs.workloads import Code, WorkloadSpec
    from loggos.fleet.state.table_rows import Task


class Host(NamedTuple):
    """What an agent offers to a managed service. `read_znode` returns b"" for an absent znode, and raises ApiError."""

    agent: Agent
    keys: Callable[[], Sequence[bytes]]  # returns the keys that encrypt secrets, or none on a cluster without security
    directory: Path  # private to the agent
    read_znode: Callable[[str], Awaitable[bytes]]
    # The node's relay forwards local addresses to databases, and adds TLS at some of them. Given such an address, this returns
    # the one that forwards bytes unchanged. It returns any other address as it is.
    passthrough_of: Callable[[str], str]


class LaunchPart(Protocol):
    """The module `launch`."""

    async def complete(self, host: Host, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Return the launch of any task, with what it needs as an instance or as a client. Raises LaunchError."""


class EnvironmentPart(Protocol):
    """The module `environment`, for a service that runs Python programs which Loggos does not import."""

    @property
    def LOCK_PREFIXES(self) -> tuple[str, ...]:
        """Identifies the Python environments that a node must keep: the prefixes of the digests of their lock files."""

    @property
    def KEPT_FOLDERS(self) -> Mapping[str, Sequence[str]]:
        """The folders of installed packages in which the programs need only some subfolders, with the names of those."""

    @property
    def REQUIREMENTS(self) -> Path:
        """The programs' lock file."""

    def provide_code(self, downloads: Path) -> Code:
        """Put an archive with the programs' lock file into the folder `downloads`, and return its reference.

        Raises LaunchError or OSError.
        """


class NeedsPart(Protocol):
    """The module `needs`, for a service that `is_database`."""

    async def as_started(self, host: Host, spec: WorkloadSpec) -> WorkloadSpec:
        """Return the specification with what the database's existing data decides, such as its version. Raises ApiError."""

    def examine(self, spec: WorkloadSpec) -> Examination:
        """Return what this machine lacks to run the database. This blocks, and raises LoggosError or OSError."""


class RotationPart(Protocol):
    """The module `rotation`, for a service whose passwords can be replaced. The replicated tables say which ones are wanted."""

    async def enforce(self, host: Host, task: Task) -> None:
        """Make an instance on this node accept only the wanted credentials. Raises LoggosError or OSError until it does."""

    async def written(self, host: Host, task: Task) -> int | None:
        """Return a number that changes whenever anyone changes an instance's logins, or None if that is not known."""

    async def why_internal_stays(self, host: Host, name: str) -> str:
        """Return why the database's internal passwords, which no client has, cannot be rotated yet, or "" if they can."""


class UsePart(Protocol):
    """The module `use`, for a service that `is_database`."""

    async def is_used(self, host: Host, primary: Task) -> bool:
        """Return whether a database shows any sign of a client other than Loggos. Raises LoggosError or OSError."""
