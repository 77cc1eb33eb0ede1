"""Puts together the environment variables of a process that `loggos fleet local` runs in the terminal.

They have three sources: the terminal, the project's .env file, and the process's *stand-in*, an idle task on the local node
(stand_ins.py). The stand-in has the fleet file's `env`, and what the node adds, such as the addresses and logins of databases.
"""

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

# These variables of a stand-in describe its sandbox, or would make the process take itself for a task.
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
    declared = dict(spec.environment)
    of_stand_in = {name: value for name, value in stand_in.items() if name in declared or name not in _OF_SANDBOX}
    set_by_node = {name: value for name, value in of_stand_in.items() if value != declared.get(name)}
    variables = {**os.environ, **of_stand_in, **dotenv, **_secret_variables(spec, dotenv)}
    foreign = (*_OF_ANOTHER_CLUSTER, *_OF_ANOTHER_STORE) if spec.bucket else _OF_ANOTHER_CLUSTER
    for name in foreign:
        variables.pop(name, None)
    variables |= set_by_node
    if spec.uses:  # References that the node has left in a value, such as those to secrets, are filled in from .env.
        variables |= {name: expand(variables[name], dotenv) for name, value in declared.items() if REFERENCE.search(value)}
    if "VIRTUAL_ENV" not in os.environ and (folder / ".venv/bin").is_dir():
        variables["PATH"] = os.pathsep.join([str(folder / ".venv/bin"), variables.get("PATH", os.defpath)])
    return variables | {"LOGGOS_CLUSTER": cluster}


def _secret_variables(spec: WorkloadSpec, dotenv: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that hold a workload's secrets. .env has each secret under its name without the application's."""
    variables = {}
    for secret in spec.secrets:
        _, _, short_name = secret.name.partition(".")
        if secret.variable and short_name in dotenv:
            variables[secret.variable] = dotenv[short_name]
    return variables


def remote_databases(variables: Mapping[str, str], intended: Mapping[str, str]) -> set[str]:
    """Return the variables that lead to a database on another machine, except those that [env.local] has `intended`."""
    return {name for name, value in variables.items() if value != intended.get(name) and not _is_local(_host_in(name, value))}


def _host_in(name: str, value: str) -> str:
    """Return the database host that a variable names, in a URL or by itself, or "" if it names none."""
    if DATABASE_URL.match(value):
        _, _, after_scheme = value.partition("://")
        _, _, after_login = after_scheme.rpartition("@")
        host_and_port = re.split("[/?]", after_login)[0]
        return re.sub(r":\d*$", "", host_and_port).strip("[]")
    return value if _HOST_VARIABLE.fullmatch(name) else ""


def _is_local(host: str) -> bool:
    is_socket_folder = host.startswith(("/", "%2F"))
    return not host or is_socket_folder or is_loopback(host)


def overridden(spec: WorkloadSpec, stand_in: Mapping[str, str], dotenv: Mapping[str, str]) -> set[str]:
    """Return the variables of .env that the local node replaces."""
    declared = dict(spec.environment)
    return {name for name in dotenv if name in stand_in and name not in _OF_SANDBOX and stand_in[name] != declared.get(name)}
