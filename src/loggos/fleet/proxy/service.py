"""The proxy as a managed service."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from loggos.fleet.managed.interface import Managed
from loggos.fleet.managed.names import PROXY, PROXY_COMMAND, PROXY_VARIABLES

if TYPE_CHECKING:
    from loggos.fleet.specs.workloads import WorkloadSpec


class _Proxy(Managed):
    table = PROXY
    own_command = PROXY_COMMAND
    serves_routes = True
    has_node_port = True
    memory_variable = "LOGGOS_PROXY_MEMORY"

    def describes(self, spec: WorkloadSpec) -> bool:
        return spec.name == PROXY


PROXY_SERVICE: Final = _Proxy()


def proxy_options(spec: WorkloadSpec) -> dict[str, str]:
    """Return the values of the proxy's PROXY_VARIABLES, by key."""
    variables = dict(spec.environment if spec.name == PROXY else ())
    return {key: variables[name] for key, name in PROXY_VARIABLES.items() if name in variables}


def node_defaults(spec: WorkloadSpec, all_interfaces: bool) -> dict[str, str]:
    """Return the variable that passes a node's `proxy_all_interfaces` to the proxy. Other workloads get none."""
    return {PROXY_VARIABLES["all_interfaces"]: "true"} if all_interfaces and spec.name == PROXY else {}
