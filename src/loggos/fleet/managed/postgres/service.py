"""The traits of PostgreSQL as a managed service, which is one that Loggos itself operates.

The rest of Loggos reads these traits instead of testing for PostgreSQL. A `spec` is the specification of one database, and
`present` and `wanted` are that specification before and after a change. Patroni manages the replicas.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from loggos.fleet.managed.interface import Managed
from loggos.fleet.managed.postgres.names import archive_bucket, login_variables, namespace_of, pooled_url_variables
from loggos.fleet.managed.postgres.role_rules import role_problem
from loggos.fleet.managed.postgres.rules import RETENTION_DAYS, client_connections, version_change_problem
from loggos.fleet.managed.postgres.setting_losses import settings_loss
from loggos.fleet.specs.uses import pooled_address_variables
from loggos.fleet.specs.workloads import RELEASE, scoped

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec

_LAUNCHER: Final = ("python", "-m", "loggos.fleet.postgres.launcher")  # the command of every ordinary database


class _Postgres(Managed):
    table = "postgres"  # the table that declares a database in the user's fleet file
    noun = "database"
    is_database = True
    account_suffix = ".pg"  # ends the name of its operating system account
    is_synchronous = True  # Every acknowledged write is also on a standby.
    uses_many_cores = True
    cache_share = 0.25  # the share of its memory that goes to shared_buffers
    memory_caveat = "A database uses the rest of its memory for its buffers and the page cache."
    slow_starts = "a restore, a clone or a replay of WAL"
    is_flushed = True  # A backup first brings the archive up to date.
    is_drilled = True  # Backups are tested by restoring them into a scratch instance.
    has_environment = True  # The node provides a Python environment for its command.
    # Clients bypass the node's connection relay while Patroni's status matches this: the instance runs, is not paused, and has no
    # restart ahead.
    steady_pattern = '^(?!.*"(?:scheduled_restart|pending_restart|pause)":).*"state": "running"'
    stopping_text = '"scheduled_restart":'  # A primary announces a planned stop in this way.
    checks_own_address = True  # Instances get the port at which clients reach the primary, so that they can test it.
    has_superuser = True
    rotates = True  # Its passwords can be rotated.

    def describes(self, spec: WorkloadSpec) -> bool:
        return spec.postgres is not None

    def change_problem(self, present: WorkloadSpec, wanted: WorkloadSpec) -> tuple[str, str] | None:
        """Return ("version", reason) if the existing data cannot move to the wanted major version, and otherwise None.

        `is_upgraded` says that the data has that version already.
        """
        if present.postgres is None or wanted.postgres is None or wanted.postgres.is_upgraded:
            return None
        problem = version_change_problem(wanted.name, present.postgres.version, wanted.postgres.version)
        return ("version", problem) if problem else None

    def loss(self, present: WorkloadSpec, wanted: WorkloadSpec) -> str:
        """Return how a change puts data at risk, or "". The words complete the error "user NAME may not ..."."""
        if _retention_days(wanted) < _retention_days(present):
            return f"lower the retention of {present.name}, and so delete part of its archive"
        if present.postgres is None or wanted.postgres is None:
            return ""
        return settings_loss(present.name, _settings(present), _settings(wanted))

    def warnings(self, spec: WorkloadSpec) -> Iterator[str]:
        if spec.count == 2:  # Each commit needs a standby, and there would be only one.
            yield f"{spec.name} has 2 replicas, so it stops writing whenever one fails or restarts: use 1 or 3"

    def client_variables(self, prefix: str, *, is_only: bool) -> Iterable[str]:
        """Return the names of the variables that a client gets. Only the keys are used, so the values are left empty."""
        pooled = pooled_address_variables(prefix, "", 0) | pooled_url_variables(prefix, "", is_only=is_only)
        return login_variables(prefix, "", "", "", is_only=is_only) | pooled

    def role_problem(self, name: str, access: str) -> str:
        return role_problem(name, access)

    def exposes_superuser(self, spec: WorkloadSpec) -> bool:
        """Return whether the specification could make an instance, which knows the superuser's password, run a user's program."""
        sets_shell_command = any(name.lower().endswith("_command") for name in _settings(spec))  # such as archive_command
        brings_programs = bool(spec.code or spec.image or spec.build)
        sets_variables = bool(spec.environment or spec.secrets or spec.inherits_secrets)
        return sets_shell_command or brings_programs or sets_variables or spec.command != _LAUNCHER

    def archive(self, name: str) -> str:
        return archive_bucket(name)

    def source(self, spec: WorkloadSpec) -> str:
        """Return the database from whose archive this one is created, or ""."""
        return spec.postgres.restore_from if spec.postgres else ""

    def znodes(self, name: str) -> str:
        return namespace_of(name)

    def growing_share(self, spec: WorkloadSpec) -> float:
        """Return the share of any additional memory that PostgreSQL's cache would take."""
        has_fixed_cache = "shared_buffers" in _settings(spec)
        return 0.0 if has_fixed_cache else self.cache_share

    def connections_max(self, spec: WorkloadSpec) -> int:
        return client_connections(_settings(spec))


def uses_pool(client: WorkloadSpec, database: str) -> bool:
    """Return whether a workload's pooled address leads to the pool, if the database has one, and not straight to the database.

    Migrations need their session for locks and settings, and so do the commands that people type, such as pg_dump.
    """
    is_release_command = bool(client.application) and client.name == scoped(client.application, RELEASE)
    return database in client.uses and not is_release_command and client.session is None


def _settings(spec: WorkloadSpec) -> dict[str, str]:
    """Return the parameters of PostgreSQL that a fleet file has set."""
    return dict(spec.postgres.settings) if spec.postgres else {}


def _retention_days(spec: WorkloadSpec) -> int:
    if spec.postgres and spec.postgres.retention_days:
        return spec.postgres.retention_days
    return RETENTION_DAYS


POSTGRES: Final = _Postgres()
