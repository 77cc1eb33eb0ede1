"""The launch step that admits a task to the cluster, and on a secured node gives it a profile with a password of its own.

Only the password's digest is committed. The step runs only while the runner does not have the task, so a running task keeps its
password when its agent restarts. If the step runs again, the earlier password stays valid too (security/task_logins.py).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from loggos.base.errors import ConfigError
from loggos.base.state_machine import Command
from loggos.base.task_identity import PROFILE_FILE, SUBMIT_TOKEN_FILE
from loggos.fleet.agent.launch import LaunchError
from loggos.fleet.runner.interface import Launch
from loggos.fleet.runner.layout import Layout
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.fleet.state.commands import FLEET, Admit
from loggos.fleet.state.table_rows import Task
from loggos.security import access_keys
from loggos.security.credentials import SECRET_BYTES, format_secret, hash_secret
from loggos.security.state_machine import USERS

if TYPE_CHECKING:
    from loggos.fleet.agent.agent import Agent


class TaskCredentials:
    """Admits the tasks of one agent. `trusted_cas()` returns the PEM that clients trust, and is None without security."""

    def __init__(self, context: Agent, trusted_cas: Callable[[], str] | None) -> None:
        self._context = context
        self._trusted_cas = trusted_cas

    async def admit(self, task: Task, spec: WorkloadSpec, launch: Launch) -> Launch:
        """Commit the task's admission, and add its profile to the launch. This is a launch step."""
        if self._trusted_cas is None and not spec.may_submit:
            await self._commit(task, b"")
            return launch
        if self._trusted_cas is None:  # the password stands in for the node's token (safety rule F11)
            password = await self._issue_password(task)
            return dataclasses.replace(launch, files={**launch.files, SUBMIT_TOKEN_FILE: password.encode()})
        files = {**launch.files, PROFILE_FILE: await self.issue_profile(task)}
        path = Layout(Path(self._context.section.directory)).secrets(task.id) / PROFILE_FILE
        return dataclasses.replace(launch, files=files, environment={"LOGGOS_PROFILE": str(path), **launch.environment})

    async def issue_profile(self, task: Task) -> bytes:
        """Give a task of a secured node a further password, and return a profile with it. Raises LaunchError."""
        from loggos.security.profile import Profile  # imported late: it needs `ssl`

        assert self._trusted_cas is not None
        context = self._context
        password = await self._issue_password(task)
        login = context.access.users.task_logins.table.get(task.id)
        if login is None:
            raise LaunchError("the user who submitted it has been removed: submit it again as another user")
        consoles = (context.config.seen_locally(context.config.admin_address),) if context.config.admin_address else ()
        return Profile(tuple(context.client_addresses()), consoles, login.user, password, self._trusted_cas()).to_toml().encode()

    async def issue_access_key(self, task: Task, spec: WorkloadSpec, bucket: str, read_bucket: str = "") -> tuple[str, str]:
        """Let an admitted task use a bucket, and return the id and the secret of its access key. Raises LaunchError."""
        access = self._context.access
        if access.secrets is None:
            return f"{spec.acts_as}{access_keys.TASK_SEPARATOR}{task.id}", access_keys.UNCHECKED_SECRET
        random_bytes = self._context.env.entropy.token
        key_id, secret = access_keys.generate_key(random_bytes)
        sealed = access_keys.seal_secret(key_id, secret, access.secrets.sealing_keys(), random_bytes)
        await self._propose(access_keys.AddTaskKey(key_id, sealed, task.id, bucket, read_bucket), USERS)
        key = access.users.access_keys.of_task(task.id)  # that of the first attempt, if this step runs again
        if key is None:
            raise LaunchError("the user who submitted it has been removed: submit it again as another user")
        try:
            return key.id, key.secret(access.secrets.sealing_keys())
        except ConfigError:
            raise LaunchError("this node cannot decrypt the task's access key: check its secrets directory") from None

    async def _issue_password(self, task: Task) -> str:
        password = format_secret(self._context.env.entropy.token(SECRET_BYTES))
        await self._commit(task, hash_secret(password.encode()))
        return password

    async def _commit(self, task: Task, verifier: bytes) -> None:
        await self._propose(Admit(self._context.config.id, self._context.epoch, task.id, verifier), FLEET)

    async def _propose(self, command: Command, machine: int) -> None:
        outcome = await self._context.propose(command, machine)
        if outcome is None or not outcome.is_done:
            reason = outcome.reason if outcome is not None else "the cluster has no leader"
            raise LaunchError(f"cannot give the task its credentials: {reason}", is_passing=True)
