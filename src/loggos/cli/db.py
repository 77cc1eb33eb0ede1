"""`loggos db`: shows the fleet's PostgreSQL databases, runs psql and pg_dump on them, and switches their primaries."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Final

from typer import Argument

from loggos.base.retrying import poll
from loggos.base.sizes import format_size
from loggos.cli.connection import fleet_client
from loggos.cli.db_restore import delete_archive, restore
from loggos.cli.db_rotate import rotate
from loggos.cli.db_sessions import dump, import_dump, psql
from loggos.cli.db_tunnel import tunnel
from loggos.cli.db_views import find_database, list_databases, status_client
from loggos.cli.exit_codes import CommandError, Situation
from loggos.cli.fleet import text
from loggos.cli.framework import DEFAULT_CLUSTER, ClusterOption, JsonOption, command_group
from loggos.fleet.managed.views import DatabaseView

SWITCHOVER_S: Final = 60.0
POLL_S: Final = 0.25

db_app = command_group("Inspect, query and restore the PostgreSQL databases of fleet files.")
_Name = Annotated[str, Argument(metavar="NAME", help="A database, such as notes.db")]


@db_app.command()
def ls(cluster: ClusterOption = DEFAULT_CLUSTER, as_json: JsonOption = False) -> None:
    """List the databases, with their primaries and their lag.

    Example: loggos db ls
    """
    listed = list_databases(status_client(cluster))
    if as_json:
        text.print_json(listed)
    elif listed.databases:
        columns = ("name", "state", "instances", "primary", "lag", "last base backup")
        print(*text.table(columns, list(map(_cells, listed.databases))), sep="\n")
    else:
        print("There are no databases. Add [postgres.NAME] to a fleet file, and apply it.")


@db_app.command()
def show(name: _Name, cluster: ClusterOption = DEFAULT_CLUSTER, as_json: JsonOption = False) -> None:
    """Show a database's instances, and the times to which it can be restored.

    Example: loggos db show notes.db
    """
    view = find_database(status_client(cluster), name)
    if as_json:
        text.print_json(view)
    else:
        print(*_lines(view), sep="\n")


db_app.command()(psql)
db_app.command()(dump)
db_app.command("import")(import_dump)
db_app.command()(tunnel)


@db_app.command()
def switchover(name: _Name, cluster: ClusterOption = DEFAULT_CLUSTER, as_json: JsonOption = False) -> None:
    """Make the synchronous standby the primary, and wait until it can commit.

    Open connections are closed. The former primary becomes a standby.

    Example: loggos db switchover notes.db
    """
    admin = status_client(cluster)
    view = find_database(admin, name)
    former = view.primary
    if len(view.instances) == 1:
        raise CommandError(Situation.REJECTED, f"{name} has no standby: set `replicas = 3` in its fleet file, and apply it")
    if former is None or not view.is_writable:
        raise CommandError(Situation.REJECTED, f"{name} cannot switch over while it is {view.state}: see `loggos db show {name}`")

    def has_switched(found: DatabaseView) -> bool:
        return found.is_writable and found.primary is not None and found.primary.replica != former.replica

    with fleet_client(cluster) as api:
        api.call_through_election("db.switchover", is_repeatable=False, name=name, primary=former.replica)
    view = poll(lambda: find_database(admin, name), SWITCHOVER_S, POLL_S, until=has_switched)
    if view.primary is None or not has_switched(view):
        raise CommandError(Situation.NEGATIVE_RESULT, f"{name} is {view.state} after the switchover: see `loggos db show {name}`")
    if as_json:
        text.print_json(view)
    else:
        print(f"The primary of {name} is replica {view.primary.replica} on node {view.primary.node}.")


db_app.command()(rotate)
db_app.command()(restore)
db_app.command("delete-archive")(delete_archive)


def _lag(lag_bytes: int | None) -> str:
    return "" if lag_bytes is None else format_size(lag_bytes)


def _moment(wall_ms: int) -> str:
    return text.moment(wall_ms, with_zone=True) if wall_ms else "none yet"


def _cells(view: DatabaseView) -> list[str]:
    primary = f"node {view.primary.node}" if view.primary else "none"
    backup = _moment(view.archive.base_backup_ms) + " (the archive is failing)" * bool(view.archive.failure)
    return [view.name, view.state, f"{view.working}/{len(view.instances)}", primary, _lag(view.lag_bytes), backup]


def _lines(view: DatabaseView) -> Iterator[str]:
    archive = view.archive
    yield f"{text.styled(view.name, bold=True)}: {text.coloured(view.state)}"
    yield text.wrapped(", ".join(view.used_by) or "nothing", "used by           ")
    yield f"earliest restore  {_moment(archive.earliest_ms)}"
    yield f"last archived     {_moment(archive.latest_ms)}"
    yield f"last base backup  {_moment(archive.base_backup_ms)}"
    rows = [
        (str(each.replica), str(each.node or ""), each.role, each.state, str(each.timeline or ""), _lag(each.lag_bytes))
        for each in view.instances
    ]
    if rows:
        yield from ("", *text.table(("replica", "node", "role", "state", "timeline", "lag"), rows))
    for trouble in filter(None, (*view.waiting, view.failover_obstacle, *view.warnings, archive.failure)):
        yield from ("", text.wrapped(trouble, "! "))
