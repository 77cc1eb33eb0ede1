"""All that the rest of Loggos may ask about a managed service (docs/decisions/fleet.md).

A managed service is a package. Its `service.py` has a subclass of `Managed`, which is pure, because the state machine uses it.
The modules that need the machine are its *parts*. Each is loaded by the process that needs it, and fits the protocol of its name.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from importlib import import_module
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast

if TYPE_CHECKING:
    from pathlib import Path

    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.export.dialect import Manifest
    from loggos.fleet.fleet_file.key import Key
    from loggos.fleet.fleet_file.section import Section
    from loggos.fleet.managed.views import DatabaseView
    from loggos.fleet.runner.interface import Launch
    from loggos.fleet.specs.workloads import Code, WorkloadSpec
    from loggos.fleet.state.table_rows import Task, Workload
    from loggos.fleet.state.tables import FleetTables


class Host(NamedTuple):
    """What an agent lends to a managed service. `read_znode` returns b"" for one that is absent, and raises ApiError."""

    agent: Agent
    keys: Callable[[], Sequence[bytes]]  # the node's sealing keys, or none without security
    directory: Path  # private to the agent
    read_znode: Callable[[str], Awaitable[bytes]]


class Znodes(Protocol):
    """A control process's copy of the coordination tree."""

    @property
    def nodes(self) -> Mapping[bytes, Any]:
        """The znodes by path, each with its `data` and `children`."""


class Trouble(NamedTuple):
    """A problem of one of the kinds in docs/reference/problems.md. An outage of its nodes may explain one that `is_outage`."""

    kind: str
    what: str
    cause: str
    remedy: str
    is_outage: bool = False


class TablePart(Protocol):
    """The module `table`."""

    @property
    def KEYS(self) -> Mapping[str, Key]:
        """All keys of its table."""

    def expand(self, name: str, section: Section) -> WorkloadSpec:
        """Return the specification of the table with this full name. Raises InputError."""


class LaunchPart(Protocol):
    """The module `launch`."""

    async def complete(self, host: Host, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Return the launch of any task, with what it needs as an instance or as a client. Raises LaunchError."""


class EnvironmentPart(Protocol):
    """The module `environment`, for a service that runs Python programs which Loggos does not import."""

    @property
    def LOCK_PREFIXES(self) -> tuple[str, ...]:
        """The beginnings of the digests of the locks whose environments a node must keep."""

    def provide_code(self, downloads: Path) -> Code:
        """Put an archive with the programs' lock among a node's downloads. Raises LaunchError or OSError."""


class StatusPart(Protocol):
    """The module `status`."""

    def view(self, fleet: FleetTables, tree: Znodes, workload: Workload, wall_ms: int = 0) -> DatabaseView:
        """Return what the replicated state says about it at the time `wall_ms`. This must not block."""

    def troubles(self, view: DatabaseView) -> Iterator[Trouble]:
        """Yield its problems, apart from those that any service can have."""


class RotationPart(Protocol):
    """The module `rotation`, for a service that `rotates`. The fleet's `rotation_of` says which credentials are wanted."""

    async def enforce(self, host: Host, task: Task) -> None:
        """Make one of this node's instances accept those, and no others. Raises LoggosError or OSError until it does."""

    async def written(self, host: Host, task: Task) -> int | None:
        """Return a number that changes whenever anyone changes an instance's logins, or None if that is not known."""

    async def why_internal_stays(self, host: Host, name: str) -> str:
        """Return a sentence that says why the passwords that no client has cannot change now, or ""."""


class DifferencesPart(Protocol):
    """The module `export`."""

    def differences(self, spec: WorkloadSpec) -> Iterator[tuple[str, str]]:
        """Yield what behaves differently on Kubernetes, each with the key that causes it."""


class ExportPart(DifferencesPart, Protocol):
    """The module `export` of a database."""

    def manifests(self, spec: WorkloadSpec) -> list[Manifest]:
        """Return its objects on Kubernetes."""

    def address(self, spec: WorkloadSpec) -> tuple[str, int]:
        """Return the host and the port at which pods reach its primary."""

    def login_references(self, prefix: str, spec: WorkloadSpec, *, is_only: bool) -> list[Manifest]:
        """Return a client's variables, apart from the address. `is_only` is true if it uses no other of this kind."""

    def client_differences(self, prefix: str, client: WorkloadSpec) -> Iterator[tuple[str, str]]:
        """Yield the differences of a workload that uses it."""


class Managed:
    """The traits of one kind of service. The values here are those of a workload that Loggos does not manage."""

    table = ""  # in a fleet file; also the name of its package
    noun = "service"
    level = 0  # the feature level that added its field to the specification, if that is above SPEC_LEVEL
    # A database keeps an application's data. It is no member of releases, which wait for it. It has an account of its own, only
    # its fleet file can scale it, and a session on it runs its clients.
    is_database = False
    account_suffix = ""
    is_synchronous = False  # an acknowledged write is on the primary and on one named standby
    needs_majority = False  # its own replicas elect its primary, which copies writes to them after it has acknowledged those
    uses_many_cores = False
    cache_share = 0.0  # of its memory, which it fills in time whatever its load
    memory_caveat = ""  # why its reservation is never lowered by its use
    slow_starts = ""  # what keeps a replica from being ready, in words that can follow "as during"
    flush_route = ""  # the call that brings its archive up to date before a backup
    is_drilled = False  # restore drills test its archive
    is_unprivileged = False  # its command never runs as root
    has_environment = False
    steady_pattern = ""  # if set, its users bypass the relay while the answer to the check `primary` matches
    checks_own_address = False  # its instances get the port of its stable address in $LOGGOS_STABLE_PORT
    # A built-in service runs this command of Loggos, which reloads its profile and answers the runner's watchdog. A cluster has
    # one, which belongs to no project. Its workload and its account have the name of its table.
    own_command: tuple[str, ...] = ()
    serves_routes = False  # the requests to all routed services pass through it
    has_node_port = False  # it listens on its node's `proxy_port` by default, so a node cannot run two of its replicas
    memory_variable = ""  # gives it its reservation in MiB. Its limits follow that, so low use is no reason to lower it
    rotates = False  # `loggos db rotate` can change its credentials
    has_superuser = False  # as which a session can sign in

    def describes(self, spec: WorkloadSpec) -> bool:
        """Return whether a workload is of this kind."""
        return False

    def change_problem(self, present: WorkloadSpec, wanted: WorkloadSpec) -> tuple[str, str] | None:
        """Return the key and the reason if the data of a stable revision cannot run under the `wanted` one."""
        return None

    def loss(self, present: WorkloadSpec, wanted: WorkloadSpec) -> str:
        """Return how a change of its settings would delete data, in words that can follow "may not", or ""."""
        return ""

    def warnings(self, spec: WorkloadSpec) -> Iterable[str]:
        """Return what `apply` should say about a valid specification."""
        return ()

    def client_variables(self, prefix: str, *, is_only: bool) -> Iterable[str]:
        """Return the names of the variables that a workload gets for using it, apart from its address."""
        return ()

    def role_problem(self, name: str, access: str) -> str:
        """Return why it cannot have this among its `database_roles`, or ""."""
        return f"this kind of {self.noun} has no roles"

    def exposes_superuser(self, spec: WorkloadSpec) -> bool:
        """Return whether its instances, which know the superuser's password, would run a program of the submitter's choice."""
        return False

    def archive(self, name: str) -> str:
        """Return the bucket from which it recovers by itself, or "" if backups treat its volumes like any other."""
        return ""

    def source(self, spec: WorkloadSpec) -> str:
        """Return the workload from whose archive it is created, or ""."""
        return ""

    def znodes(self, name: str) -> str:
        """Return the znode below which its instances may write, or ""."""
        return ""

    def growing_share(self, spec: WorkloadSpec) -> float:
        """Return the share of any further memory that it would take for its cache."""
        return self.cache_share

    def table_part(self) -> TablePart:
        """Return the module that expands and validates its table."""
        return cast(TablePart, self._part("table"))

    def launch_part(self) -> LaunchPart:
        """Return the module that completes the launches of its instances and its clients."""
        return cast(LaunchPart, self._part("launch"))

    def environment_part(self) -> EnvironmentPart:
        """Return the module with its Python programs, if it `has_environment`."""
        return cast(EnvironmentPart, self._part("environment"))

    def status_part(self) -> StatusPart:
        """Return the module that judges a database."""
        return cast(StatusPart, self._part("status"))

    def rotation_part(self) -> RotationPart:
        """Return the module that gives running instances their credentials, if it `rotates`."""
        return cast(RotationPart, self._part("rotation"))

    def differences_part(self) -> DifferencesPart:
        """Return the module that lists what an export changes about it."""
        return cast(DifferencesPart, self._part("export"))

    def export_part(self) -> ExportPart:
        """Return the module that translates a database for Kubernetes."""
        return cast(ExportPart, self._part("export"))

    def _part(self, name: str) -> object:
        return import_module(f"loggos.fleet.{self.table}.{name}")
