"""The traits of a managed service, which is one that Loggos itself operates, such as PostgreSQL, Redis or the proxy.

The rest of the fleet asks these traits instead of testing for a kind of service (docs/decisions/fleet.md). Each kind has a
`service.py` with a subclass of `Managed`, which must be pure, because the fleet's state machine uses it. The rest of a kind's
code is in higher layers, in modules that are called its *parts*. Each part fits a protocol in the `managed_parts.py` of agent/,
export/, fleet_file/, relay/ or rules/. Either that file or databases/kinds.py lists the parts.

The *relay* on each node forwards local connections from a fixed loopback port, a service's *stable address*, to that service's
replicas.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec


class Managed:
    """The traits of one kind of service. The values here are those of a workload that Loggos does not manage."""

    # In the comments below, "it" is a workload of this kind.
    table = ""  # the table that declares it in a fleet file, such as "postgres"
    noun = "service"  # what messages call it

    # --- databases ---
    # A database keeps an application's data. It is not part of the application's deployments (releases), which wait for it to be
    # ready. It runs under an operating system account of its own, and only its fleet file can scale it. An interactive session on
    # it runs its client programs, such as psql.
    is_database = False
    is_synchronous = False  # Every acknowledged write is stored on the primary and on one designated standby.
    needs_majority = False  # Its replicas elect the primary by majority.
    is_flushed = False  # a backup first calls `db.flush`, which brings its archive up to date
    is_drilled = False  # Its backups are tested by drills, which restore them into a scratch instance.
    rotates = False  # `loggos db rotate` can change its credentials
    rotates_internal = True  # A rotation also changes the passwords that only its instances use.
    has_job_queues = False  # the services that use it can be scaled by the lengths of its queues
    has_superuser = False  # a session can sign in to it as its superuser
    # If this is set, its clients connect directly, without the node's relay, while the response to its health check `primary`
    # matches this regular expression.
    steady_pattern = ""
    stopping_text = ""  # While the answer to the check `primary` contains this, the relay holds new connections.

    # --- how it runs ---
    account_suffix = ""  # ends the name of the operating system's account under which it runs
    is_unprivileged = False  # its command never runs as root
    has_environment = False  # its node provides a Python environment for its command
    checks_own_address = False  # its instances get the port of its stable address in $LOGGOS_STABLE_PORT
    slow_starts = ""  # why a replica may be slow to become ready, for a message that continues "as during ..."

    # --- how its resources are planned ---
    uses_many_cores = False  # one replica can use several cores
    cache_share = 0.0  # the share of its memory that it fills with a cache in time, whatever its load
    memory_caveat = ""  # a sentence for the user that says why low use is no reason to reserve less memory for it
    # The environment variable that gives it its reservation in MiB. It sizes itself by that, so low use is no reason to lower it.
    memory_variable = ""

    # --- built-in services, such as the proxy ---
    # A built-in service runs this command of Loggos. The command reloads its credentials file (profile), and answers the watchdog
    # of the node's runner process. A cluster has one such workload of each kind, which belongs to no user's project. The workload
    # and its operating system account are named after `table`.
    own_command: tuple[str, ...] = ()
    serves_routes = False  # the requests to all routed services pass through it
    has_node_port = False  # it listens on its node's `proxy_port` by default, so a node cannot run two of its replicas

    def describes(self, spec: WorkloadSpec) -> bool:
        """Return whether a workload is of this kind."""
        return False

    def change_problem(self, present: WorkloadSpec, wanted: WorkloadSpec) -> tuple[str, str] | None:
        """Return the fleet file's key and the reason if the `present` revision's data is unusable under `wanted`, or None."""
        return None

    def loss(self, present: WorkloadSpec, wanted: WorkloadSpec) -> str:
        """Return how a change of its settings would delete data, or "". The words complete the error "user NAME may not ..."."""
        return ""

    def warnings(self, spec: WorkloadSpec) -> Iterable[str]:
        """Return what `apply` should say about a valid specification."""
        return ()

    def client_variables(self, prefix: str, *, is_only: bool) -> Iterable[str]:
        """Return the names of the environment variables that a client workload gets for this service, apart from its address.

        The names begin with `prefix`. `is_only` says that the client uses no other service of this kind, and so also gets the
        conventional variable, such as DATABASE_URL.
        """
        return ()

    def role_problem(self, name: str, access: str) -> str:
        """Return why a fleet file cannot declare the database role `name` with this `access`, or "" if it can."""
        return f"this kind of {self.noun} has no roles"

    def exposes_superuser(self, spec: WorkloadSpec) -> bool:
        """Return whether its instances, which know the superuser's password, would run a program of the submitter's choice."""
        return False

    def archive(self, name: str) -> str:
        """Return the bucket from which it recovers by itself, or "" if backups treat its volumes like any other."""
        return ""

    def write_archive(self, name: str) -> str:
        """Return the bucket to which it copies its writes, or "". Unlike with `archive`, backups also copy its volumes.

        It starts even while that bucket is unavailable, and creates the bucket itself.
        """
        return ""

    def source(self, spec: WorkloadSpec) -> str:
        """Return the workload from whose archive it is created, or ""."""
        return ""

    def source_archive(self, spec: WorkloadSpec) -> str:
        """Return the bucket with the archive of another workload, which its tasks may read, or ""."""
        return self.archive(self.source(spec)) if self.source(spec) else ""

    def znodes(self, name: str) -> str:
        """Return the znode below which its instances may write, or ""."""
        return ""

    def growing_share(self, spec: WorkloadSpec) -> float:
        """Return the share of any additional memory that its cache would take, which is 0 if the cache has a fixed size."""
        return self.cache_share

    def connections_max(self, spec: WorkloadSpec) -> int:
        """Return how many connections its clients may have, or 0 if Loggos does not plan for such a limit."""
        return 0
