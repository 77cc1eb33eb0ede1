"""`loggos volume`: list, delete and restore the volumes of services."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from typer import Argument, Option

from loggos.base.errors import ConfigError
from loggos.base.sizes import format_size
from loggos.cli.connection import fleet_client
from loggos.cli.exit_codes import CommandError, Situation, warn
from loggos.cli.fleet import text
from loggos.cli.fleet.destroy import data_of, inventory_lines, should_ask
from loggos.cli.framework import DEFAULT_CHOICE, ClusterOption, JsonOption, YesOption, command_group
from loggos.cli.options import confirm
from loggos.fleet.removal.views import Inventory
from loggos.fleet.volumes.endpoints import VOLUME_IMPORT, VOLUME_LIST, VOLUME_REMOVE, VOLUME_RESTORE
from loggos.fleet.volumes.views import VolumeView

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

IMPORT_S = 3_600.0  # for a node to copy an archive of several GiB within Loggos files

volume_app = command_group("Manage the volumes in which services keep their data.")

TargetArgument = Annotated[
    str, Argument(metavar="[NAME]", help="An application, SERVICE, SERVICE/REPLICA or SERVICE/REPLICA/VOLUME", show_default=False)
]
NodeOption = Annotated[int | None, Option("--node", min=1, metavar="ID", help="Only the volumes of this node")]


def _row(volume: VolumeView) -> tuple[str, ...]:
    used = "" if volume.used_bytes is None else format_size(volume.used_bytes)
    size = format_size(volume.size_bytes) if volume.size_bytes else ""
    return volume.label, str(volume.node or ""), volume.state, used, size, str(volume.task or "")


def _table(volumes: Sequence[VolumeView]) -> Iterator[str]:
    return text.table(("volume", "node", "state", "used", "size", "task"), [_row(each) for each in volumes])


def _require_selection(name: str, node: int | None) -> None:
    if not name and not node:
        raise ConfigError("name the volumes, or give --node: `loggos volume ls` lists them")


def _selected(api: FleetClient, name: str, node: int | None) -> list[VolumeView]:
    listing = api.send_through_election(VOLUME_LIST(target=name, node=node or 0))
    volumes = [each for each in listing.volumes if each.state != "deleting"]
    if not volumes:
        which = (f" of {name[:160]!r}" if name else "") + (f" on node {node}" if node else "")
        raise CommandError(Situation.NOT_FOUND, f"there is no volume{which}: `loggos volume ls` lists them")
    return volumes


def _what_stays(api: FleetClient, volumes: Sequence[VolumeView]) -> Iterator[str]:
    labels = {each.label for each in volumes}
    data = (item for workload in sorted({each.workload for each in volumes}) for item in data_of(api, workload))
    return inventory_lines(Inventory(stays=tuple(item for item in data if item.name not in labels)))


@volume_app.command()
def ls(
    name: TargetArgument = "", node: NodeOption = None, cluster: ClusterOption = DEFAULT_CHOICE, as_json: JsonOption = False
) -> None:
    """List volumes, including those of services that were removed.

    Example: loggos volume ls notes
    """
    with fleet_client(cluster) as api:
        listing = api.send(VOLUME_LIST(target=name, node=node or 0))
    text.warn_if_stale(listing.is_current)
    if as_json:
        text.print_json(listing)
    else:
        print("\n".join(_table(listing.volumes)) if listing.volumes else "No volumes.")
    for holder, directory in listing.unknown:
        where = f"volumes/{text.one_line(directory)} in the fleet.directory of node {holder}"
        warn(f"{where} belongs to no volume, as after a recovery: copy what you need from it, and remove it")


@volume_app.command()
def rm(
    name: TargetArgument = "",
    node: NodeOption = None,
    start_empty: Annotated[bool, Option("--start-empty", help="Also if a replica needs it, which then starts empty")] = False,
    yes: YesOption = False,
    cluster: ClusterOption = DEFAULT_CHOICE,
    as_json: JsonOption = False,
) -> None:
    """Delete volumes and their data for good.

    With --start-empty, a replica whose volume is lost, or is on a node that is down or draining, can start on another node.

    Example: loggos volume rm notes.redis/0 --start-empty
    """
    _require_selection(name, node)
    with fleet_client(cluster) as api:
        volumes = _selected(api, name, node)
        ids = tuple(each.id for each in volumes)
        api.send_through_election(VOLUME_REMOVE(ids=ids, starts_empty=start_empty, is_dry_run=True))
        loss = f"The data of {text.counted(len(ids), 'volume')} will be deleted permanently."
        confirm(*_table(volumes), loss, *(_what_stays(api, volumes) if should_ask(yes) else ()), yes=yes)
        api.send_through_election(VOLUME_REMOVE(ids=ids, starts_empty=start_empty))
    if as_json:
        text.print_json({"removed": volumes})
    else:
        for volume in volumes:
            consequence = " Its replica starts with an empty volume." if volume.is_wanted else ""
            print(f"Deleted {volume.label}.{consequence}")
    for silent in sorted({each.node for each in volumes if each.state == "unreachable"}):
        warn(f"node {silent} does not respond: its replicas may still run, and its files stay, until it returns")


def _import_folder(api: FleetClient, volumes: Sequence[VolumeView], folder: Path, *, yes: bool) -> None:
    """Make a folder the copy of a volume, once the user has confirmed the restore."""
    from loggos.deployment.artifacts.uploads import upload_data

    if len(volumes) != 1:
        raise ConfigError(f"--from fills one volume, and this names {len(volumes)}: write SERVICE/REPLICA/VOLUME")
    if not any(folder.iterdir()):
        raise ConfigError(f"{folder} is empty: name the folder with the data")
    confirm(f"{folder} replaces all data of {volumes[0].label}, and the cluster's last copy of it.", yes=yes)
    api.send(VOLUME_IMPORT(id=volumes[0].id, sha256=upload_data(folder, api)), timeout_s=IMPORT_S)


@volume_app.command()
def restore(
    name: TargetArgument = "",
    folder: Annotated[
        Path | None,
        Option("--from", metavar="FOLDER", exists=True, file_okay=False, help="Fill one volume from this folder instead"),
    ] = None,
    node: NodeOption = None,
    yes: YesOption = False,
    cluster: ClusterOption = DEFAULT_CHOICE,
    as_json: JsonOption = False,
) -> None:
    """Replace volumes by the copies that the last backup made.

    Their present data is deleted. Their replicas start again from the copies, on any node.

    Example: loggos volume restore notes.redis/0
    """
    _require_selection(name, node)
    with fleet_client(cluster) as api:
        ids = tuple(each.id for each in _selected(api, name, node))
        if folder is not None:
            _import_folder(api, _selected(api, name, node), folder, yes=yes)
        copied_ms = api.send_through_election(VOLUME_RESTORE(ids=ids, is_dry_run=True))
        lines = [f"{label} returns to its copy of {text.moment(ms, with_zone=True)}." for label, ms in copied_ms.items()]
        confirm(*lines, "All later changes will be deleted permanently.", yes=yes or folder is not None)
        api.send_through_election(VOLUME_RESTORE(ids=ids))
    if as_json:
        text.print_json({"restored": [{"label": label, "copied_wall_ms": ms} for label, ms in copied_ms.items()]})
    else:
        print(f"Restoring {', '.join(copied_ms)}. `loggos volume ls` shows the state.")
