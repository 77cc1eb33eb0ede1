"""`loggos db tunnel`: a port on this machine that leads to the primary of a database in the cluster.

An `Entrance` is the tunnel's local end. Its `serve` forwards the accepted connections until the link to the cluster is lost, and
returns the reason. This command then opens the tunnel again, on the same port.
"""

from __future__ import annotations

import socket
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import msgspec
from typer import Option

from loggos.base.errors import InputError
from loggos.cli.connection import fleet_client
from loggos.cli.db_sessions import DatabaseName, RoleOption, running_database
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.fleet.session import exiting_on_signals
from loggos.cli.framework import DEFAULT_CHOICE, ClusterOption, JsonOption

ATTEMPTS: Final = 5  # The command gives up after this many consecutive failures to open a lost tunnel again.
PAUSE_S: Final = 1.0  # between two attempts


def tunnel(
    name: DatabaseName,
    port: Annotated[int, Option(min=0, max=65_535, show_default="a free one", help="The local port")] = 0,
    role: RoleOption = "",
    cluster: ClusterOption = DEFAULT_CHOICE,
    as_json: JsonOption = False,
) -> None:
    """Open a local port that leads to the primary, and print its URL.

    It runs until Ctrl-C. Every user of this machine can connect to the port, but needs the password in the URL.

    Example: loggos db tunnel notes.db --port 15432
    """
    from loggos.deployment.workloads.tunnel_entrance import CONNECTIONS_MAX, LOOPBACK, Entrance

    try:
        listener = socket.create_server((LOOPBACK, port), backlog=CONNECTIONS_MAX)
    except OSError as error:
        raise InputError(f"cannot listen on port {port}: {error.strerror}. Choose another --port, or leave it out") from None
    with listener, exiting_on_signals(), tempfile.TemporaryDirectory() as folder, fleet_client(cluster) as api:
        running_database(cluster, name, is_any_kind=True)
        # The entrance writes the cluster's CA certificate to this temporary file, so that clients can verify the database.
        entrance = Entrance(listener, Path(folder, "ca.pem"), partial(_print_url, name, LOOPBACK, as_json))
        failures = 0
        while failures < (ATTEMPTS if entrance.url else 1):  # A tunnel that has never opened has no URL, and is not retried.
            reason = entrance.serve(api, name, role, warn)
            if entrance.was_open:
                failures = 0
                warn(f"the tunnel has lost its connections, and opens again: {reason}")
            else:
                failures += 1
            time.sleep(PAUSE_S)
        raise CommandError(Situation.NEGATIVE_RESULT, f"the tunnel cannot be opened: {reason}. See `loggos db show {name}`")


def _print_url(name: str, host: str, as_json: bool, url: str, port: int) -> None:
    """Print the URL by which clients connect. The entrance calls this when the tunnel opens, and again if the URL changes."""
    if as_json:
        print(msgspec.json.encode({"name": name, "host": host, "port": port, "url": url}).decode(), flush=True)
    else:
        print(url, flush=True)
        warn(f"port {port} leads to the primary of {name}, until you press Ctrl-C")
