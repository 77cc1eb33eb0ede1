"""The agent's component that sets, lists and removes secrets, and delivers them to tasks. No route returns a value."""

from __future__ import annotations

import dataclasses
import hashlib
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from loggos.base.errors import ConfigError
from loggos.fleet.agent.launch import LaunchError
from loggos.fleet.api.calls import Arguments, Call, FleetApiError, FleetRight, Route
from loggos.fleet.api.proposals import commit
from loggos.fleet.api.rights import allows
from loggos.fleet.commands import RESEAL_LEVEL, RemoveSecret, Reseal, SetSecret
from loggos.fleet.runner.interface import Launch
from loggos.fleet.secrets.sealing import NONCE_BYTES, VALUE_BYTES_MAX, has_former_key, protection_of, seal, unseal
from loggos.fleet.table_rows import Secret, Task
from loggos.fleet.workloads import WorkloadSpec

if TYPE_CHECKING:
    from loggos.fleet.agent.context import AgentContext


class Name(Arguments, frozen=True):
    """The name of a secret."""

    name: str


class Value(Name, frozen=True):
    """The name of a secret and its value, which is Base64 in JSON."""

    value: bytes
    is_temporary: bool = False

    def __repr__(self) -> str:
        return f"Value({self.name!r})"


class SecretStore:
    """Serves the routes `secret.*`. `keys()` returns the node's sealing keys, the current one first; none without security."""

    def __init__(self, context: AgentContext, keys: Callable[[], Sequence[bytes]]) -> None:
        self._context = context
        self._keys = keys
        self.routes = {
            "secret.set": Route(FleetRight.SUBMIT, Value, self._set),
            "secret.list": Route(FleetRight.VIEW, Arguments, self._list),
            "secret.remove": Route(FleetRight.SUBMIT, Name, self._remove),
        }

    async def deliver(self, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Add the workload's secrets to a launch, as files. This is a launch step."""
        files = dict(launch.files)
        for wanted in spec.secrets:
            secret = self._context.machine.secrets.get((wanted.name, wanted.version))
            if secret is None:
                raise LaunchError(f"the secret {wanted.name} was removed: set it with `loggos secret set {wanted.name}`")
            try:
                files[wanted.name] = unseal(wanted.name, secret.sealed, self._keys())
            except ConfigError as error:
                raise LaunchError(str(error)) from None
        return dataclasses.replace(launch, files=files)

    async def reseal(self) -> bool:
        """Encrypt with the current key what was set under an earlier CA, or without security. Return whether all is done."""
        context = self._context
        keys = self._keys()
        for secret in [each for each in context.machine.secrets if has_former_key(each.sealed, keys)]:
            if context.log.level < RESEAL_LEVEL:
                return False
            try:
                value = unseal(secret.name, secret.sealed, keys)
            except ConfigError:  # it is damaged, which the tasks that need it report
                continue
            sealed = seal(secret.name, value, keys, context.env.entropy.token(NONCE_BYTES))
            outcome = await context.propose(Reseal(secret.name, secret.version, hashlib.sha256(secret.sealed).digest(), sealed))
            if outcome is None or not outcome.is_done:
                return False
        return True

    def _latest(self) -> dict[str, Secret]:
        return {secret.name: secret for secret in sorted(self._context.machine.secrets, key=lambda each: each.version)}

    def _describe(self, secrets: Sequence[Secret], call: Call) -> list[dict[str, Any]]:
        machine = self._context.machine
        receivers: dict[str, list[str]] = {}
        for workload in machine.workloads:
            revision = machine.revisions.get((workload.name, workload.revision))
            if revision is not None and allows(call.principal, FleetRight.VIEW, workload.name):
                for each in revision.spec.secrets:
                    receivers.setdefault(each.name, []).append(workload.name)
        keys = self._keys()
        return [
            {"name": each.name, "version": each.version, "user": each.user, "wall_ms": each.wall_ms}
            | {"protection": protection_of(each.sealed, keys), "workloads": sorted(receivers.get(each.name, ()))}
            for each in secrets
        ]

    async def _set(self, call: Call, arguments: Value) -> dict[str, Any]:
        name, context = arguments.name, self._context
        if not 0 < len(arguments.value) <= VALUE_BYTES_MAX:
            raise FleetApiError(f"a secret has 1 to {VALUE_BYTES_MAX:,} bytes, but this value has {len(arguments.value):,}")
        sealed = seal(name, arguments.value, self._keys(), context.env.entropy.token(NONCE_BYTES))
        await commit(context, SetSecret(name, sealed, call.principal.name, arguments.is_temporary))
        context.access.record_administration(call.principal, "set secret", call.client, name=name)
        stored = self._latest().get(name) or Secret(name, 0, sealed)  # another caller may have removed it already
        return self._describe([stored], call)[0]

    async def _list(self, call: Call, _: Arguments) -> dict[str, Any]:
        visible = [each for name, each in sorted(self._latest().items()) if allows(call.principal, FleetRight.VIEW, name)]
        return {"secrets": self._describe(visible, call)}

    async def _remove(self, call: Call, arguments: Name) -> dict[str, str]:
        await commit(self._context, RemoveSecret(arguments.name, call.principal.name))
        self._context.access.record_administration(call.principal, "remove secret", call.client, name=arguments.name)
        return {"removed": arguments.name}
