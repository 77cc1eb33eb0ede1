"""The [fleet] section of a node's configuration."""

from __future__ import annotations

import os
from typing import Annotated, Final, Literal

import msgspec

from loggos.fleet.specs.bounds import AMOUNT_MAX, GPUS_MAX, OFFER_BYTES_MAX
from loggos.node.config import NodeConfig, parse_ip

API: Final = "fleet"  # the protocol under which an agent publishes the address of its API
BUILT_IN_LABELS: Final = ("node", "rack", "zone", "region")  # taken from the node's id and its [place]
LABELS_BYTES_MAX: Final = OFFER_BYTES_MAX // 2  # with the taints; the rest of an offer has the host and the built-in labels
Port = Annotated[int, msgspec.Meta(ge=0, le=65_535)]
NonNegative = Annotated[int, msgspec.Meta(ge=0)]


class FleetConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The [fleet] section of the configuration. A node with this section runs services and tasks."""

    port: Port = 2188
    """The port of the fleet's HTTP API. 0 picks a free port."""
    proxy_port: Port = 8000
    """The port at which the proxy serves the services that have a route. 0 picks a free port."""
    directory: str = ""
    """The runner's directory, with the code and the logs of tasks. It must be outside the data directory. By default it is the
    data directory's name with "-fleet" appended."""
    runner: Literal["agent", "external"] = "agent"
    """Who starts the runner: the node's agent, or something else that runs `loggos runner`, such as systemd."""
    cpu: Annotated[float, msgspec.Meta(ge=0, le=100_000)] = 0.0
    """The cores that tasks may reserve. 0 means those of the machine or the runner's cgroup, less the node's reservation."""
    memory_mib: Annotated[int, msgspec.Meta(ge=0, le=AMOUNT_MAX)] = 0
    """The memory that tasks may reserve. 0 means that of the machine or the runner's cgroup, less the node's reservation."""
    gpus: Annotated[int, msgspec.Meta(ge=0, le=GPUS_MAX)] = 0
    """The number of GPUs that tasks may reserve."""
    labels: dict[str, str] = {}
    """Labels that placement constraints can refer to. The labels node, rack, zone and region come from `id` and [place]."""
    taints: tuple[str, ...] = ()
    """Only workloads that tolerate all of these run on this node."""
    task_ports: tuple[Port, Port] = (12_000, 19_999)
    """The first and the last port that tasks are given. Keep them below the ports of outgoing connections."""
    hidden: tuple[str, ...] = ()
    """Paths that tasks must not read besides the node's data and secrets, where Linux has Landlock."""
    owner_pid: NonNegative = 0
    """A runner that the agent starts ends its tasks and exits when this process does. `loggos up` sets it."""
    sample_s: Literal[1, 2, 5, 10, 15, 30, 60] = 10
    """The seconds between two samples for the history and the autoscaler. The last 1,080 samples are kept. Use one value on all
    nodes."""
    proxy_all_interfaces: bool = False
    """The default of `all_interfaces` in a fleet file's [proxy]. `loggos init` sets it when it prefers a private address to a
    public one, and `loggos join` copies it."""
    public_addresses: tuple[str, ...] = ()
    """The IPv4 and IPv6 addresses at which visitors reach this machine, for a fleet file's [proxy.dns] and for what-ifs. By
    default they are the node's address and those of its default routes, as far as they are public. Set them behind NAT, or
    for a site on a private network."""
    direct_connections: bool = True
    """Whether the kernel connects tasks straight to a PostgreSQL primary, where the runner is root. Otherwise all connections
    go through the relay."""

    def __post_init__(self) -> None:
        """Raise ValueError for settings that contradict each other or the node's own."""
        if not 0 < self.task_ports[0] <= self.task_ports[1]:
            raise ValueError(
                f"fleet.task_ports is {list(self.task_ports)}: write a first and a last port, such as [12000, 19999]"
            )
        if len(msgspec.msgpack.encode((list(self.labels.items()), self.taints))) > LABELS_BYTES_MAX:
            raise ValueError(f"fleet.labels and fleet.taints have more than {LABELS_BYTES_MAX} bytes: use fewer or shorter ones")
        for address in self.public_addresses:
            if parse_ip(address) is None:
                raise ValueError(f"fleet.public_addresses has {address!r}, which is no IP address: write it like 203.0.113.1")
        for name in BUILT_IN_LABELS:
            if name in self.labels:
                raise ValueError(f"fleet.labels has {name}, which comes from the node's id or [place]: remove it")


def fleet_section(config: NodeConfig) -> FleetConfig:
    """Return a node's [fleet] section, with the absolute path of the runner's directory filled in."""
    section = msgspec.convert(config.services["fleet"], FleetConfig)
    return msgspec.structs.replace(section, directory=os.path.abspath(section.directory or f"{config.data.rstrip('/')}-fleet"))
