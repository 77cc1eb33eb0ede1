"""The launch step that creates a workload's bucket, and gives its task the variables that S3 clients read."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from loggos.base.addresses import split_address
from loggos.deployment.workloads.stored_data import provide_bucket
from loggos.fleet.agent.launch import LaunchError
from loggos.fleet.agent.node_ca import trusting
from loggos.fleet.managed.registry import managed_of
from loggos.fleet.rules.buckets import s3_servers
from loggos.fleet.runner.layout import Layout
from loggos.fleet.specs.levels import REDIS_ARCHIVE_LEVEL
from loggos.fleet.state.applications import is_release_command
from loggos.protocols.s3_variables import CA_VARIABLES, KEY_VARIABLES, s3_variables
from loggos.security.access_keys import derived_secret
from loggos.security.credentials import SECRET_BYTES

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent
    from loggos.fleet.runner.interface import Launch
    from loggos.fleet.secrets.credentials import TaskCredentials
    from loggos.fleet.specs.workloads import WorkloadSpec
    from loggos.fleet.state.table_rows import Task
    from loggos.operations.code_store import CodeStore

CA_FILE: Final = ".ca-bundle.pem"  # no secret's name starts with a dot
# Each group is one setting. Half of ours beside half of the user's would work with neither server.
_GROUPS: Final = (KEY_VARIABLES, ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"), ("AWS_REGION", "AWS_DEFAULT_REGION"))


class BucketStep:
    """Runs after the task's admission. `trusted_cas()` returns the PEM that clients trust, and is None without security."""

    def __init__(self, agent: Agent, store: CodeStore, keys: TaskCredentials, trusted_cas: Callable[[], str] | None) -> None:
        self._agent = agent
        self._store = store
        self._keys = keys
        self._trusted_cas = trusted_cas

    async def __call__(self, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Return the launch with the bucket's settings. Raises LoggosError or OSError."""
        write_archive = self._write_archive(spec)
        bucket = managed_of(spec).archive(spec.name) or write_archive or spec.bucket
        if not bucket and not managed_of(spec).source_archive(spec):
            return launch
        endpoint = self._nearest_endpoint()
        if spec.bucket_url and not is_release_command(spec):  # the first one runs before the host has a certificate
            endpoint = spec.bucket_url
        owner = spec.application if spec.bucket else ""
        application = self._agent.machine.applications.get(owner)
        needs_no_grant = self._trusted_cas is not None and application is not None and application.is_preview
        if bucket and not write_archive:
            await self._store.in_thread(lambda files: provide_bucket(files, bucket, owner, must_own=needs_no_grant))
        variables = s3_variables(endpoint, *await self._access_key(task, spec, bucket))
        variables["AWS_STORAGE_BUCKET_NAME"] = bucket
        if self._trusted_cas is not None:
            path = Layout(Path(self._agent.section.directory)).secrets(task.id) / CA_FILE
            variables |= dict.fromkeys(CA_VARIABLES, str(path))
            launch = replace(launch, files={**launch.files, CA_FILE: ca_bundle(self._trusted_cas())})
            launch = trusting(launch, self._trusted_cas())
        return replace(launch, environment=with_defaults(launch.environment, variables))

    def _write_archive(self, spec: WorkloadSpec) -> str:
        """Return the bucket to which a Redis copies its writes, or "" if the cluster cannot offer it one."""
        agent = self._agent
        has_files = "files" in agent.config.services or bool(s3_servers(agent.members))
        return managed_of(spec).write_archive(spec.name) if has_files and agent.log.level >= REDIS_ARCHIVE_LEVEL else ""

    async def _access_key(self, task: Task, spec: WorkloadSpec, bucket: str) -> tuple[str, str]:
        key_id, secret = await self._keys.issue_access_key(task, spec, bucket, managed_of(spec).source_archive(spec))
        if self._trusted_cas is None and spec.bucket_url:
            random = self._agent.env.entropy.token(SECRET_BYTES)
            secret = derived_secret(await self._store.in_thread(lambda files: files.bucket_seed(spec.bucket, random)), key_id)
        return key_id, secret

    def _nearest_endpoint(self) -> str:
        config = self._agent.config
        servers = s3_servers(self._agent.members)
        if config.id in servers:
            # On a machine that replaces another, the registration has the former host until the data process has started.
            address = config.seen_locally(config.address_of(split_address(servers[config.id].address)[1]))
        else:
            address = next((server.address for server in servers.values() if not server.is_silent), "")
        if not address:
            raise LaunchError("no node serves its bucket: add [files] to the nodes' configuration", is_passing=True)
        return f"{'https' if self._trusted_cas else 'http'}://{address}"


def with_defaults(own: Mapping[str, str], defaults: Mapping[str, str]) -> dict[str, str]:
    """Return a workload's `own` variables, and the `defaults` of the settings that they leave open."""
    taken = {name for group in _GROUPS if not own.keys().isdisjoint(group) for name in group}
    return {name: value for name, value in defaults.items() if name not in taken} | dict(own)


def ca_bundle(cluster_cas: str) -> bytes:
    """Return the cluster's CAs, the public roots and the machine's, because a bundle replaces a client's own roots."""
    import certifi

    from loggos.security.tls_contexts import PEM_CERTIFICATE

    text = cluster_cas + certifi.contents()
    with suppress(OSError):  # a machine may have none
        text += Path(ssl.get_default_verify_paths().cafile or "/etc/ssl/certs/ca-certificates.crt").read_text("latin-1")
    return "".join(f"{certificate}\n" for certificate in dict.fromkeys(PEM_CERTIFICATE.findall(text))).encode()
