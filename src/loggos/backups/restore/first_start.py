"""Keeps a restored node from starting beside its original, which may have been out of reach during the restore.

The restore leaves ORIGINAL_FILE in the data directory, and the first start that finds no sign of the original removes it.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from loggos.base.errors import ConfigError

if TYPE_CHECKING:
    from loggos.protocols.succession import Original

ORIGINAL_FILE: Final = "original.json"


def sign_of_life(original: Original) -> str:
    """Return where a node or a proxy of the original responds, as a clause, or ""."""
    from loggos.protocols.cluster_probe import living_node, living_proxy

    if address := living_node(original.nodes, original.cluster_ids):
        return f"its node responds at {address}"
    if address := living_proxy(original.addresses, original.proxy_port):
        return f"its proxy serves visitors at {address}"
    return ""


def check_first_start(data: Path) -> None:
    """Raise ConfigError if the data directory holds a restore that has never run, and its original responds."""
    path = data / ORIGINAL_FILE
    try:
        content = path.read_bytes()
    except OSError:  # as for nearly every start. The node itself reports a directory that it cannot use.
        return
    import msgspec

    from loggos.protocols.succession import Original

    with suppress(msgspec.MsgspecError):  # A power loss may have emptied the file. The running cluster has its own checks.
        if evidence := sign_of_life(msgspec.json.decode(content, type=Original)):
            raise ConfigError(
                f"{data} holds a restored copy of a cluster that still runs: {evidence}. To test the backup beside it, use "
                "--rehearsal. To replace it, stop all of its nodes first, or restore into an empty directory with --take-over"
            )
    with suppress(OSError):
        path.unlink()
