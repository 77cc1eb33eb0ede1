"""The launch step that gives a database's instances their settings, and the workloads that use a database its URL.

Before an agent starts a task, it passes the task's `Launch` (its command, variables and files) through steps such as this one.
A task is either an *instance*, which runs PostgreSQL, or a *client*. A *session* is a client that a user has started with a
command such as `loggos db psql`. All passwords and certificates are derived from one *seed*, a secret of the cluster.

`agent.machine` is the agent's copy of the cluster's replicated state. An instance's main process is its *launcher*, which runs
Patroni. The seed is stored *sealed*, that is, encrypted with the node's keys. A cluster without security has no keys. A
`LaunchError` that `is_passing` is temporary, and the launch is retried.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final
from urllib.parse import parse_qsl, quote, urlsplit

import msgspec

from loggos.base.errors import ConfigError
from loggos.databases.enforcement import ENFORCE, ENFORCE_S
from loggos.databases.postgres.access.logins import LOGINS_FILE, Logins
from loggos.databases.postgres.copying.job import with_job
from loggos.databases.postgres.health.backends import client_name
from loggos.databases.postgres.instance.generation_record import GENERATION_ZNODE, founded_generation
from loggos.databases.postgres.pool.variables import pooled_variables
from loggos.databases.postgres.sessions import complete_session
from loggos.fleet.agent.launch import LaunchError
from loggos.fleet.agent.messages import AgentUnreachableError
from loggos.fleet.agent.node_ca import trusting
from loggos.fleet.managed.names import SEED_PREFIX
from loggos.fleet.managed.postgres import names
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.settings import LOOPBACK
from loggos.fleet.specs.uses import variable_prefix
from loggos.fleet.state.commands import SeedDatabase
from loggos.fleet.state.table_rows import VolumeState
from loggos.node.api import ApiError
from loggos.security.sealing import NONCE_BYTES, seal, unseal

if TYPE_CHECKING:
    from loggos.databases.postgres.access.credentials import Credentials
    from loggos.databases.postgres.instance.server import Server
    from loggos.fleet.agent.managed_parts import Host
    from loggos.fleet.runner.interface import Launch
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.fleet.state.table_rows import Task

# These variables save memory: glibc would otherwise give each thread of the launcher and of Patroni its own heap. Patroni passes
# the second value on to PostgreSQL, which thus keeps glibc's default.
_ONE_HEAP: Final = {"MALLOC_ARENA_MAX": "1", "PG_MALLOC_ARENA_MAX": ""}


async def complete(host: Host, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
    """Return the launch of an instance or of a client. Raises LaunchError."""
    return await DatabaseStep(host)(task, spec, launch)


class DatabaseStep:
    """The launch step. The agent also uses it to get a database's credentials, and a client of an instance. It has no state."""

    def __init__(self, host: Host) -> None:
        self._agent, self._keys, self._directory, self._read_znode, self._passthrough_of = host
        self.host = host

    async def __call__(self, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Return the completed launch. Raises LaunchError."""
        if spec.postgres is not None:
            return await self._with_instance(task, spec, launch)
        machine = self._agent.machine
        used = (machine.spec_of(row) for row in map(machine.workloads.get, spec.uses) if row)
        databases = {used_spec.name: used_spec for used_spec in used if used_spec.postgres}
        for used_spec in databases.values():
            launch = await self._with_url(used_spec, spec, launch, is_only=len(databases) == 1)
        # A session that was opened on a database also needs PostgreSQL's client programs, and perhaps the superuser's login.
        if spec.session is None:
            return launch
        if spec.session.copy_into:
            return await with_job(self, spec, launch)
        database = databases.get(spec.session.workload)
        if database and database.postgres:
            launch = _with_clients(launch, await self._data_version(database.name) or database.postgres.version)
            passwords = (await self.logins(database.name)).internal
            launch = complete_session(launch, spec.session, database, passwords[names.SUPERUSER])
        return launch

    async def _data_version(self, name: str) -> int:
        """Return the major version of a database's data, which its clients must have too. Raises LaunchError.

        A later pg_dump writes statements that the database rejects, and an earlier one refuses to run.
        """
        try:
            return int(await self._read_znode(f"{names.namespace_of(name)}/{names.VERSION_ZNODE}") or 0)
        except ApiError as error:
            raise LaunchError(f"the major version of {name} is unknown: {error}", is_passing=True) from None

    async def _founded(self, name: str) -> int:
        """Return the latest generation of the database `name` that may have accepted commits. Raises LaunchError.

        A *generation* is one line of a database's history, with its own folder of backups. A database that is restored from
        `name` needs this number, but its task has no right to read the znodes of `name`.
        """
        try:
            return founded_generation(await self._read_znode(f"{names.namespace_of(name)}/{GENERATION_ZNODE}"))
        except ApiError as error:
            raise LaunchError(f"the generation of {name} is unknown: {error}", is_passing=True) from None

    async def credentials(self, name: str) -> Credentials:
        """Return a database's credentials, which the first call in the cluster generates. Raises LaunchError."""
        from loggos.databases.postgres.access.credentials import SEED_BYTES, Credentials

        agent = self._agent
        secret = SEED_PREFIX + name
        if not agent.machine.secret_version(secret):
            random = agent.env.entropy.token
            await agent.propose(SeedDatabase(name, seal(secret, random(SEED_BYTES), self._keys(), random(NONCE_BYTES))))
        # Secrets are stored by name and version, and a seed is version 1.
        if (row := agent.machine.secrets.get((secret, 1))) is None:
            raise LaunchError(f"the passwords of {name} cannot be stored: the cluster has no leader", is_passing=True)
        try:
            return Credentials(unseal(secret, row.sealed, self._keys()))
        except ConfigError:
            advice = f"check its secrets directory, or after a restore without the keys run `loggos secret rm {secret}`"
            raise LaunchError(f"this node cannot decrypt the passwords of {name}: {advice}") from None

    async def logins(self, name: str) -> Logins:
        """Return who may sign in to a database at present. Raises LaunchError."""
        credentials = await self.credentials(name)
        machine = self._agent.machine
        workload = machine.workloads.get(name)
        return credentials.logins(machine.spec_of(workload).database_roles if workload else (), machine.rotation_of(name))

    async def server(self, task: Task) -> Server:
        """Return a client of a running instance on any node. Raises LaunchError or OSError."""
        from loggos.databases.postgres.instance.server import Server

        config = self._agent.config
        own_host = {"0.0.0.0": LOOPBACK, "::": "::1"}.get(config.host, config.host)
        host = own_host if task.node == config.id else self._agent.machine.nodes[task.node].offer.host
        credentials = await self.credentials(task.workload)
        partial = self._directory / ".authority"
        partial.write_text(credentials.authority())
        # The CA's file is replaced atomically, because another thread may be reading it.
        authority = partial.replace(self._directory / names.authority_file(task.workload))
        passwords = (await self.logins(task.workload)).internal
        return Server(host, task.port, task.port_of(names.API_PORT), str(authority), passwords)

    async def _with_instance(self, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Add the files from which an instance's launcher reads its settings, its logins and its certificates."""
        from loggos.databases.postgres.instance.instance import Instance
        from loggos.databases.postgres.instance.modules import modules_of
        from loggos.databases.postgres.instance.programs import DatabaseError, find_programs

        assert spec.postgres is not None
        machine = self._agent.machine
        volumes = [volume for volume in machine.volumes_of(spec.name) if volume.state in (VolumeState.NEW, VolumeState.CREATED)]
        workload = machine.workloads[spec.name]
        # This is the last revision of the database's specification that was deployed completely, or None before the first.
        stable = machine.revisions.get((spec.name, workload.stable))
        try:
            # Only the first deployment needs the specified version, since an upgrade may have changed it later. 0 accepts any
            # version.
            find_programs(spec.postgres.version if stable is None else 0)
        except DatabaseError as error:
            raise LaunchError(str(error)) from None
        # The database has already run with these modules (extensions and preloaded libraries). Only added ones must be installed.
        proven = modules_of(stable.spec.postgres) if stable and stable.spec.postgres else ()
        credentials = await self.credentials(spec.name)
        logins = await self.logins(spec.name)
        instance = Instance(
            name=spec.name,
            postgres=spec.postgres,
            replica=task.number,
            replicas=spec.count,
            memory_mib=spec.resources.memory_mib,
            size_mib=spec.volumes[0].size_mib,
            passwords={**logins.internal, names.OWNER: logins.of(names.OWNER).password},
            volume_id=task.volumes[0],
            volume_ids=(task.volumes[0], *(volume.id for volume in volumes)),
            # These volumes remain from a time when the database had more replicas.
            left_over={volume.id: volume.replica for volume in volumes if volume.replica >= workload.replicas},
            added_modules=tuple(name for name in modules_of(spec.postgres) if name not in proven),
            is_first_rollout=stable is None,
            source_generation=await self._founded(spec.postgres.restore_from) if spec.postgres.restore_from else 0,
            is_secured=bool(self._keys()),
        )
        files = {
            names.INSTANCE_FILE: msgspec.json.encode(instance),
            LOGINS_FILE: msgspec.json.encode(logins),
            names.CERTIFICATE_FILE: credentials.certificate([LOOPBACK, "localhost", self._agent.config.own_address[0]]).encode(),
            names.authority_file(spec.name): credentials.authority().encode(),
        }
        environment = {**_ONE_HEAP, **launch.environment}
        return replace(launch, environment=environment, files={**launch.files, **files}, is_unprivileged=True)

    async def _await_roles(self, name: str) -> None:
        """Have the primary's agent create any role that was declared a moment ago.

        If that agent is unreachable, continue anyway.
        """
        for task in self._agent.machine.open_tasks_of(name):
            if task.is_primary and self._agent.machine.is_visible(task):
                with suppress(AgentUnreachableError):
                    await self._agent.ask(task.node, ENFORCE, task.id, type(None), ENFORCE_S)

    async def _with_url(self, database: WorkloadSpec, spec: WorkloadSpec, launch: Launch, *, is_only: bool) -> Launch:
        """Add the variables and the CA with which a client connects to a database. `is_only` if it uses no other."""
        name = database.name
        credentials = await self.credentials(name)
        role = dict(spec.used_roles).get(name, names.OWNER)
        try:
            login = (await self.logins(name)).of(role)
        except KeyError:
            raise LaunchError(f"{name} has no role {role}: declare it under `roles` in the database's table") from None
        if role != names.OWNER:
            await self._await_roles(name)
        prefix = variable_prefix(spec, name)
        # The usual address is a local relay, which adds TLS on the way to the primary. A client that follows this URL verifies
        # the server itself, so it gets the passthrough address, at which the kernel may connect it directly.
        address = self._passthrough_of(launch.environment[f"{prefix}_ADDRESS"])
        authority = Layout(Path(self._agent.section.directory)).secrets(launch.task) / names.authority_file(name)
        url = f"postgresql://{login.user}:{login.password}@{address}/{names.DATABASE}"
        if self._keys():
            url += f"?sslmode=verify-full&sslrootcert={quote(str(authority))}"
            # This adds the CA to the certificates that Node.js trusts.
            launch = trusting(launch, credentials.authority())
        variables = names.login_variables(prefix, url, login.password, str(authority), is_only=is_only, user=login.user)
        variables["PGAPPNAME"] = client_name(spec, launch.task)
        variables |= pooled_variables(database, spec, launch, url, is_only=is_only)
        files = {**launch.files, authority.name: credentials.authority().encode()}
        return replace(launch, environment={**variables, **launch.environment}, files=files)


def _with_clients(launch: Launch, version: int) -> Launch:
    """Put the client programs of the major `version` on the PATH, and set libpq's variables. Raises LaunchError.

    psql and pg_dump then connect without arguments, in which `ps` would show the password.
    """
    from loggos.databases.postgres.instance.programs import DatabaseError, find_programs

    try:
        path = f"{find_programs(version)}:{launch.environment['PATH']}"
    except DatabaseError as error:
        raise LaunchError(str(error)) from None
    url = urlsplit(launch.environment["DATABASE_URL"])
    parts = {"host": url.hostname, "port": url.port, "user": url.username, "password": url.password, "database": names.DATABASE}
    libpq = {f"PG{name.upper()}": str(value) for name, value in (*parts.items(), *parse_qsl(url.query))}
    return replace(launch, environment={**launch.environment, **libpq, "PATH": path})
