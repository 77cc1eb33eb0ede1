"""The data services of this release, and what follows from them: sections of a configuration, ports, what to import."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from loggos.app.services.base import DataService
from loggos.app.services.files import FilesNodeService
from loggos.app.services.streams import StreamsNodeService
from loggos.node.config import Sections

SERVICES: Final[tuple[type[DataService], ...]] = (StreamsNodeService, FilesNodeService)  # of this release, beside coordination


def sections() -> Sections:
    """What may stand in a configuration for them."""
    return {service.NAME: service.SECTION for service in SERVICES}


def local_sections(
    first_port: int, services: Iterable[type[DataService]] = SERVICES, advertised: str = ""
) -> dict[str, dict[str, Any]]:
    """The sections of a node of a local cluster. `advertised`: the host at which clients reach it; "": where they come to."""
    found = {service.NAME: (service, service.local_section(first_port)) for service in services}
    there = {name: (service, section) for name, (service, section) in found.items() if section is not None}
    return {
        name: msgspec.to_builtins(service.with_advertised_host(section, advertised) if advertised else section)
        for name, (service, section) in there.items()
    }


def client_ports(services: Mapping[str, Any], kinds: Iterable[type[DataService]] = SERVICES) -> dict[str, int]:
    """The ports by protocol, of the sections of a configuration."""
    found: dict[str, int] = {}
    for kind in kinds:
        if kind.NAME in services:
            found |= kind.client_ports(msgspec.convert(services[kind.NAME], kind.SECTION))
    return found


def service_ports(services: Mapping[str, Any], kinds: Iterable[type[DataService]] = SERVICES) -> dict[tuple[str, str], int]:
    """Return every fixed port that the data process listens on, by section and key: ("streams", "port") is Kafka's."""
    found: dict[tuple[str, str], int] = {}
    for kind in kinds:
        if kind.NAME in services:
            section = msgspec.structs.asdict(msgspec.convert(services[kind.NAME], kind.SECTION))
            found |= {(kind.NAME, key): port for key, port in section.items() if key.split("_")[-1] == "port" and port}
    return found


def load_services(names: Iterable[str], kinds: Iterable[type[DataService]] = SERVICES) -> None:
    """Import what their data process needs, so that those that are forked have it."""
    for kind in kinds:
        if kind.NAME in names:
            kind.import_modules()
