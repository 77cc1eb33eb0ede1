"""Puts together the variables of a process that runs in the terminal."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from loggos.fleet.fleet_file.separation import DATABASE_URL
from loggos.fleet.specs.uses import REFERENCE, expand
from loggos.fleet.specs.workloads import WorkloadSpec
from loggos.node.config import is_loopback

# These of a stand-in describe its sandbox, or would make the process take itself for a task.
_OF_SANDBOX: Final = ("PATH", "HOME", "TMPDIR", "LANG", "USER", "LOGNAME", "PWD", "LOGGOS_TASK", "LOGGOS_TOKEN", "LOGGOS_SECRETS")
_OF_ANOTHER_CLUSTER: Final = ("LOGGOS_PROFILE", "LOGGOS_KAFKA")
_HOST_VARIABLE: Final = re.compile(
    r"PGHOST(ADDR)?|(\w+_)?(DB|DATABASE|POSTGRES(QL)?|MYSQL|MONGO(DB)?|REDIS)_(HOST(NAME)?|SERVER)"
)
_OF_ANOTHER_STORE: Final = ("AWS_SESSION_TOKEN", "AWS_PROFILE", "AWS_ENDPOINT_URL_S3")


def process_variables(
    spec: WorkloadSpec, stand_in: Mapping[str, str], dotenv: Mapping[str, str], folder: Path, cluster: str
) -> dict[str, str]:
    """Return the terminal's variables, the stand-in's, and those of .env, which takes the place of the secrets.

    .env replaces a plain value of `env`, but no address or login of the local node, since it may have those of production.
    """
    written = dict(spec.environment)
    given = {name: value for name, value in stand_in.items() if name in written or name not in _OF_SANDBOX}
    of_node = {name: value for name, value in given.items() if value != written.get(name)}
    variables = {**os.environ, **given, **dotenv}
    for secret in spec.secrets:
        own_name = secret.name.partition(".")[2]
        if secret.variable and own_name in dotenv:
            variables[secret.variable] = dotenv[own_name]
    for name in (*_OF_ANOTHER_CLUSTER, *(_OF_ANOTHER_STORE if spec.bucket else ())):
        variables.pop(name, None)
    variables |= of_node
    if spec.uses:
        variables |= {name: expand(variables[name], dotenv) for name, value in written.items() if REFERENCE.search(value)}
    if "VIRTUAL_ENV" not in os.environ and (folder / ".venv/bin").is_dir():
        variables["PATH"] = os.pathsep.join([str(folder / ".venv/bin"), variables.get("PATH", os.defpath)])
    return variables | {"LOGGOS_CLUSTER": cluster}


def remote_databases(variables: Mapping[str, str], intended: Mapping[str, str]) -> set[str]:
    """Return the variables that lead to a database on another machine, except those that [env.local] has `intended`."""
    return {name for name, value in variables.items() if value != intended.get(name) and not _is_local(_host_in(name, value))}


def _host_in(name: str, value: str) -> str:
    if DATABASE_URL.match(value):
        return re.sub(r":\d*$", "", re.split("[/?]", value.partition("://")[2].rpartition("@")[2])[0]).strip("[]")
    return value if _HOST_VARIABLE.fullmatch(name) else ""


def _is_local(host: str) -> bool:
    return not host or host.startswith(("/", "%2F")) or is_loopback(host)  # The first are folders of Unix sockets.


def overridden(spec: WorkloadSpec, stand_in: Mapping[str, str], dotenv: Mapping[str, str]) -> set[str]:
    """Return the variables of .env that the local node replaces."""
    written = dict(spec.environment)
    return {name for name in dotenv if name in stand_in and name not in _OF_SANDBOX and stand_in[name] != written.get(name)}
