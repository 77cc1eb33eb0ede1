"""Switches this machine's node to the version of Loggos that runs this module. `loggos upgrade` runs it on each machine.

The link of versions.py changes only during the node's turn to restart, and while none of its processes runs. Going back after a
failure is left to remote/steps.sh, because it must not depend on the version that has failed.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from contextlib import nullcontext
from pathlib import Path
from typing import Final

import msgspec

from loggos.base.errors import ConfigError, ExitCode, LoggosError, OperationError
from loggos.client.fleet.api import FleetClient
from loggos.fleet.api.views import Listing, Status
from loggos.local import installation, versions
from loggos.local.node_files import NodeFiles
from loggos.local.node_settings import as_seen_locally, validated
from loggos.local.own_node import OwnNode
from loggos.local.restart_turn import NoTurnError, RestartTurn
from loggos.local.systemctl import NODE, RUNNER, show, stop
from loggos.local.units import Units
from loggos.node.config import read

EXIT_NO_TURN: Final = 75  # EX_TEMPFAIL of sysexits.h
# The laptop asks again and again, so that a node does not restart long after its owner has interrupted the upgrade.
_TURN_S: Final = 20.0
_LISTING_S: Final = 60.0
_SERVICES_S: Final = 600.0  # enough for a standby to catch up, and for a slow application to start
_POLL_S: Final = 2.0
_FAULTY_STATES: Final = ("degraded", "unknown", "failed")


def switch() -> None:
    """Restart the node with this version, and wait for the services that were ready. Raises NoTurnError or another error."""
    installed = installation.find_installed()
    if installed is None:
        raise ConfigError("no node is installed on this machine")
    files = NodeFiles.locate(None, installed[1].parent)
    config = validated(read(files.config), files)
    installation.check_startable(Units(files.config, config, os.geteuid()))
    node = OwnNode(as_seen_locally(config))
    is_up = show(NODE, "ActiveState") == "active"
    with RestartTurn(node.api, config.id, _report).held(_TURN_S) if is_up else nullcontext():
        ready = {each.name for each in _services(node) if each.state == "ready"} if is_up else set()
        versions.remember_former()
        stop(RUNNER, NODE, RUNNER)  # a node in a crash loop starts its runner again
        versions.activate(Path(sys.prefix))
        if subprocess.call([versions.installed_python(), "-P", "-m", "loggos", "restart", "--force"]):
            raise OperationError("`loggos restart` has failed")
        if is_up and node.member() is None:
            raise OperationError("the node has started, but finds no leader")
        _await_services(node, ready)


def _services(node: OwnNode) -> list[Status]:
    if "fleet" not in node.config.services:
        return []
    with FleetClient(node.config.client_address, node.api.profile) as fleet:
        listing = msgspec.convert(fleet.call("fleet.list", retry_s=_LISTING_S), Listing)
    return [each for each in listing.workloads if each.kind == "service"]


def _await_services(node: OwnNode, names: set[str]) -> None:
    deadline = time.monotonic() + _SERVICES_S
    reported = ""
    while faulty := [each for each in _services(node) if each.name in names and each.state in _FAULTY_STATES]:
        waited_for = ", ".join(each.name for each in faulty)
        if time.monotonic() > deadline:
            causes = " ".join(each.cause.what for each in faulty if each.cause)
            raise OperationError(f"these services were ready before the restart, and have not recovered: {waited_for}. {causes}")
        if waited_for != reported:
            _report(f"waiting for {waited_for}")
            reported = waited_for
        time.sleep(_POLL_S)


def _report(message: str) -> None:
    print(f"loggos: {message}", file=sys.stderr, flush=True)


def main() -> int:
    """Run the switch, and return the exit code."""
    try:
        switch()
    except NoTurnError:  # the turn has reported its reasons
        return EXIT_NO_TURN
    except (LoggosError, OSError) as error:
        _report(str(error))
        return ExitCode.FAILED
    return ExitCode.OK


if __name__ == "__main__":
    sys.exit(main())
