"""Coordination on a node: the service that every node has, with its door for ZooKeeper's clients."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

from loggos import __released__, __version__
from loggos.app.facts import members_text, monitored
from loggos.app.room import Room
from loggos.app.served import doors
from loggos.app.services import Service, Site
from loggos.coordination import figures
from loggos.coordination.machine import CoordinationMachine
from loggos.coordination.service import ZOOKEEPER_VERSION, CoordinationService, ServiceOptions
from loggos.coordination.zookeeper.server import ZooKeeperDoor
from loggos.node.config import NodeConfig
from loggos.node.replica import Replica


def service_options(config: NodeConfig, room: Room = Room()) -> ServiceOptions:
    """What the coordination service is told. The version that monitoring reads is the ZooKeeper release whose protocol is spoken,
    then ours; its date is that of our release."""
    shown = (
        ("clientPort", str(config.ports.zookeeper)),
        ("dataDir", config.data),
        ("tickTime", str(config.coordination.tick_ms)),
        ("serverId", str(config.id)),
        ("cell", config.cell),
        ("consolePort", str(config.ports.console)),
        *((name, config.address_of(port)) for name, port in doors(config.services).items()),
    )
    return ServiceOptions(
        super_digest=config.coordination.superuser_digest.encode() or None,
        tick_ms=config.coordination.tick_ms,
        container_check_ms=config.coordination.container_check_ms,
        connections_max=room.clients,
        connections_per_address_max=config.coordination.connections_per_address_max or room.clients_per_address,
        version=f"{ZOOKEEPER_VERSION}-loggos-{__version__}",
        built_on=f"{__released__} 00:00 UTC",
        environment=(("loggos.version", __version__), ("host.name", config.host)),
        configuration=shown,
        standalone=len(config.peer_addresses()) == 1,
        observer=str(config.id) in config.learners,
    )


class Coordinating(Service):
    """`port`: the door's real one, once it is open."""

    machine: CoordinationMachine

    def __init__(
        self, site: Site, machine: CoordinationMachine, service: type[CoordinationService], door: type[ZooKeeperDoor]
    ) -> None:
        self._site, self.machine = site, machine
        self._service_type, self._door_type = service, door
        self.service: CoordinationService | None = None
        self.door: ZooKeeperDoor | None = None
        self.port = site.config.ports.zookeeper

    def attach(self, replica: Replica) -> None:
        site, world = self._site, self._site.world
        facts = partial(monitored, site.config, world, replica)
        options = replace(
            service_options(site.config, site.room),
            facts=facts,
            members=lambda: members_text(site.config, site.client_addresses()),
            refuses_writes=lambda: replica.refuses_writes,
            crash_loop=site.crash_loop,
        )
        node = site.config.node
        self.service = self._service_type(
            replica, self.machine, world.clock, world.entropy, world.spawner, node=node, options=options
        )
        self.service.start()
        figures.register(self.service, site.metrics)

    async def open(self) -> None:
        assert self.service is not None
        site, config = self._site, self._site.config
        self.door = self._door_type(self.service, lambda: site.metrics.count("client_connections_refused"))
        server = await self.door.listen(site.world.network, config.host, config.ports.zookeeper)
        self.port = server.port
        figures.register_door(self.door, site.metrics)
        site.log("serves", zookeeper=f"{config.host}:{self.port}")

    def status(self) -> dict[str, Any]:
        return {
            "sessions": len(self.machine.sessions),
            "znodes": len(self.machine.tree.nodes),
            "zookeeper": f"{self._site.config.host}:{self.port}",
        }

    async def stop(self) -> None:
        if self.door is not None:
            self.door.close()
        if self.service is not None:
            self.service.stop()
