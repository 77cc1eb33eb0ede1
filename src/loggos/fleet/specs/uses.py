"""Named ports, and the variables through which a workload finds the services that it uses (docs/reference/proxy.md)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

from loggos.fleet.specs.workloads import Pairs, WorkloadSpec, scoped

PORT_NAME: Final = re.compile(r"[a-z][a-z0-9_]{0,14}")
PORT_NAME_RULE: Final = "use up to 15 of a-z, 0-9 and _, starting with a letter"
WAITS_FOR: Final = "it waits for "  # begins the `health` of a task that has not started for that reason
RELAY_TLS_VARIABLE: Final = "LOGGOS_RELAY_TLS"  # the mark that api/relay_tls.py adds to a specification's `environment`
REFERENCE: Final = re.compile(r"\$\{(\w+)\}")
_CREDENTIALS: Final = re.compile(r"[a-z][a-z0-9+.-]*://[^/@]*@")


def split_check(check: str) -> tuple[str, str]:
    """Return the name of the port in a check such as "api:/health", which is "" for $PORT, and the rest."""
    name, colon, target = check.partition(":")
    return (name, target) if colon and PORT_NAME.fullmatch(name) else ("", check)


def variable_prefix(spec: WorkloadSpec, used: str) -> str:
    """Return how the variables begin that a workload gets for a service that it uses, such as REDIS."""
    return re.sub(r"\W", "_", used.removeprefix(scoped(spec.application, ""))).upper()


def address_variables(prefix: str, host: str, ports: Mapping[str, int]) -> dict[str, str]:
    """Return the variables of one used service. `ports` are by name, with "" for its $PORT."""
    named = {f"{prefix}_PORT_{name.upper()}": str(port) for name, port in ports.items() if name}
    return {f"{prefix}_HOST": host, f"{prefix}_PORT": str(ports[""]), f"{prefix}_ADDRESS": f"{host}:{ports['']}", **named}


def pooled_address_variables(prefix: str, host: str, port: int) -> dict[str, str]:
    """Return the variables with the pooled address of a used database. Its host is that of the direct address."""
    return {f"{prefix}_POOLED_PORT": str(port), f"{prefix}_POOLED_ADDRESS": f"{host}:{port}"}


def has_relay_tls(spec: WorkloadSpec) -> bool:
    """Return whether a workload's tasks get the encrypting ports and the CAs for Node.js. A session on a database always does."""
    is_on_database = spec.session is not None and spec.session.workload in spec.uses
    return is_on_database or RELAY_TLS_VARIABLE in dict(spec.environment)


def own_variables(spec: WorkloadSpec) -> Pairs:
    """Return the variables that a workload's `env` sets."""
    return tuple((name, value) for name, value in spec.environment if name != RELAY_TLS_VARIABLE)


def sets_up_tls(spec: WorkloadSpec, used: str) -> bool:
    """Return whether a workload's `env` passes the TLS settings of a database that it uses to its clients."""
    prefix = variable_prefix(spec, used)
    referenced = {name for _, value in spec.environment for name in REFERENCE.findall(value)}
    return not referenced.isdisjoint((f"{prefix}_CA_FILE", f"{prefix}_TLS_MODE"))


def expand(value: str, variables: Mapping[str, str]) -> str:
    """Replace each ${NAME} that is among `variables`. In the user and password of a URL, its value is percent-encoded."""
    credentials = _CREDENTIALS.match(value)

    def replacement(reference: re.Match[str]) -> str:
        if (text := variables.get(reference[1])) is None:
            return reference[0]
        return quote(text, safe="") if credentials and reference.start() < credentials.end() else text

    return REFERENCE.sub(replacement, value)
