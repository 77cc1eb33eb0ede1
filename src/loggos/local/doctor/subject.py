"""Finds the node that the doctor examines: its configuration, its processes, and what it reports."""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from loggos.base.errors import ConfigError
from loggos.client.transport import Transport
from loggos.host.child import lock_holders
from loggos.local.doctor.finding import Finding
from loggos.local.installation import find_installed
from loggos.local.node_files import NodeFiles
from loggos.local.node_settings import MachineOptions, as_seen_locally, first_settings, validated
from loggos.local.own_node import OwnNode
from loggos.local.systemctl import JOURNAL, NODE, RUNNER, is_systemd_running, show
from loggos.local.units import Units
from loggos.node.config import NodeConfig, parse_address, read
from loggos.node.membership.saved_members import decode_record
from loggos.security.node_directory import DIRECTORY_VARIABLE

RESPONSE_S: Final = 5.0  # within which TCP repeats a lost SYN twice
AS_OWNER: Final = "Run the command with sudo, and name a configuration that you wrote yourself with --config"


@dataclass(frozen=True, slots=True)
class Subject:
    """The node that the doctor examines. `obstacle` is the error that kept the doctor from reading its files, or "".

    If the machine has no node, or its configuration cannot be read, `config` is what `loggos init` would write.
    """

    config: NodeConfig
    exists: bool = False
    obstacle: str = ""
    pids: Mapping[str, int] = field(default_factory=dict)  # by name; 0 if the process was not found
    peers: Mapping[int, tuple[str, int]] = field(default_factory=dict)  # the other members
    transport: Transport = field(default_factory=lambda: Transport(None))
    status: Mapping[str, Any] = field(default_factory=dict)
    addresses: Mapping[int, Mapping[str, str]] = field(default_factory=dict)  # by member and protocol


def find_subject(data: str | None, config_dir: str | None, config_file: Path | None, base_port: int | None) -> Subject:
    """Return the node that the flags or $LOGGOS_NODE_DIR name, or else the installed one, or else the user's.

    Raises ConfigError if the named configuration cannot be read.
    """
    if not (data or config_dir or config_file or base_port):
        config_dir = os.environ.get(DIRECTORY_VARIABLE) or None
    files = NodeFiles.locate(data, config_dir)
    options = MachineOptions(advertise="127.0.0.1", base_port=base_port, listen="0.0.0.0")
    planned = validated(first_settings(files, cluster="loggos", node=1, options=options, detect=lambda: ""), files)
    if config_file or config_dir:
        return _query_node(validated(read(config_file or files.config), files), pids={})
    pids: dict[str, int] = {}
    try:
        if data is None and is_systemd_running():
            pids = {unit: int(show(unit, "MainPID")) for unit in (NODE, RUNNER) if show(unit, "LoadState") == "loaded"}
        installed = find_installed() if data is None else None
        if installed:
            _, installed_config = installed
            return _query_node(validated(read(installed_config), files), pids)
        is_of_other_user = os.path.isdir(files.directory) and not os.access(files.directory, os.X_OK)
        if files.is_configured or is_of_other_user:  # in the second case, the failure to read becomes the obstacle
            return _query_node(validated(read(files.config), files), pids={})
        return Subject(planned)
    except ConfigError as error:
        return Subject(planned, exists=True, obstacle=str(error), pids=pids)


def _query_node(config: NodeConfig, pids: Mapping[str, int]) -> Subject:
    """Return an existing node with what it reports. `pids` are its units' processes, and empty if systemd does not run it."""
    if not pids:
        holders = lock_holders(config.data)
        pids = {"the node": holders[0] if holders else 0}
    subject = Subject(config, exists=True, pids=pids)
    try:
        local = as_seen_locally(config)
        transport = Transport(OwnNode(local).api.profile if config.security.is_enabled else None)
        subject = replace(subject, peers=_peers(config), transport=transport)
        status = transport.read_page(local.admin_address, "/status", RESPONSE_S)
        directory = transport.read_page(local.admin_address, "/directory", RESPONSE_S)
    except (ConfigError, OSError) as error:
        return replace(subject, obstacle=str(error))
    addresses = {node["id"]: node["addresses"] for node in directory.get("nodes", ())}
    for process in status.get("parts", ()):
        addresses.setdefault(process["node"], {}).update(process["addresses"])
    return replace(subject, status=status, addresses=addresses)


def _peers(config: NodeConfig) -> dict[int, tuple[str, int]]:
    """Read the members from disk, because a node that cannot reach them has no leader to ask."""
    members = {int(node): address for node, address in config.peer_addresses().items()}
    record = Units(Path(), config, 0).record
    with suppress(FileNotFoundError):
        saved = decode_record(record.read_bytes(), str(record)).members
        members = {each.node: parse_address(each.address) for each in saved} or members
    return {node: address for node, address in members.items() if node != config.id}


def check_node(subject: Subject) -> Finding:
    """Return whether the machine has a node, and whether that responds."""
    if subject.obstacle:
        return Finding("node", "unknown", f"This machine's node cannot be examined: {subject.obstacle}", AS_OWNER)
    if not subject.exists:
        return Finding("node", "ok", f"No node is set up in {subject.config.data}, so these are the checks before installation")
    if subject.status:
        return Finding("node", "ok", f"Node {subject.config.id} responds")
    evidence = f"Node {subject.config.id} does not respond at {subject.config.admin_address}"
    return Finding("node", "failed", evidence, f"Start it. If it is installed, `{JOURNAL}` shows why it has stopped")
