"""`loggos db`: shows the fleet's databases, runs psql and pg_dump on them, and switches their primaries."""

from __future__ import annotations

from typing import Annotated, Final

from msgspec.structs import asdict
from typer import Argument

from loggos.base.retrying import poll
from loggos.cli import db_output
from loggos.cli.connection import fleet_client
from loggos.cli.db_copy import copy
from loggos.cli.db_restore import base_backup, delete_archive, restore
from loggos.cli.db_rotate import rotate
from loggos.cli.db_sessions import dump, import_dump, psql
from loggos.cli.db_tunnel import tunnel
from loggos.cli.db_upgrade import upgrade
from loggos.cli.db_views import find_database, list_databases, slowest_statements, status_client
from loggos.cli.exit_codes import CommandError, Situation
from loggos.cli.fleet import text
from loggos.cli.framework import DEFAULT_CHOICE, ClusterOption, JsonOption, command_group
from loggos.databases.api.endpoints import DB_SWITCHOVER
from loggos.fleet.managed.views import DatabaseView

SWITCHOVER_S: Final = 60.0
POLL_S: Final = 0.25

db_app = command_group("Inspect, query and restore the databases of fleet files: PostgreSQL and Redis.")
_Name = Annotated[str, Argument(metavar="NAME", help="A database, such as notes.db")]


@db_app.command()
def ls(cluster: ClusterOption = DEFAULT_CHOICE, as_json: JsonOption = False) -> None:
    """List the databases, with their primaries and their lag.

    Example: loggos db ls
    """
    listed = list_databases(status_client(cluster))
    if as_json:
        text.print_json(listed)
    elif listed.databases:
        print(*text.table(db_output.COLUMNS, list(map(db_output.cells, listed.databases))), sep="\n")
    else:
        print("There are no databases. Add [postgres.NAME] or [redis.NAME] to a fleet file, and apply it.")


@db_app.command()
def show(name: _Name, cluster: ClusterOption = DEFAULT_CHOICE, as_json: JsonOption = False) -> None:
    """Show a database's health, instances, blocked and slowest statements, and the times to which it can be restored.

    Example: loggos db show notes.db
    """
    view = find_database(status_client(cluster), name)
    slowest = slowest_statements(cluster, view)
    if as_json:
        text.print_json({**asdict(view), "statements": slowest.statements, "locks": slowest.locks})
    else:
        print(*db_output.lines(view, slowest), sep="\n")


db_app.command()(psql)
db_app.command()(dump)
db_app.command("import")(import_dump)
db_app.command()(tunnel)


@db_app.command()
def switchover(name: _Name, cluster: ClusterOption = DEFAULT_CHOICE, as_json: JsonOption = False) -> None:
    """Make a standby that has every write the primary, and wait until it can commit.

    New connections wait, and open ones get a few seconds before they are closed. The former primary becomes a standby.

    Example: loggos db switchover notes.db
    """
    admin = status_client(cluster)
    view = find_database(admin, name)
    former = view.primary
    if len(view.instances) == 1:
        raise CommandError(Situation.REJECTED, f"{name} has no standby: set `replicas = 3` in its fleet file, and apply it")
    if former is None or view.state in ("starting", "read-only"):
        raise CommandError(Situation.REJECTED, f"{name} cannot switch over while it is {view.state}: see `loggos db show {name}`")

    def has_switched(found: DatabaseView) -> bool:
        return found.is_writable and found.primary is not None and found.primary.replica != former.replica

    with fleet_client(cluster) as api:
        api.send_through_election(DB_SWITCHOVER(name=name, primary=former.replica), is_repeatable=False)
    view = poll(lambda: find_database(admin, name), SWITCHOVER_S, POLL_S, until=has_switched)
    if view.primary is None or not has_switched(view):
        raise CommandError(Situation.NEGATIVE_RESULT, f"{name} is {view.state} after the switchover: see `loggos db show {name}`")
    if as_json:
        text.print_json(view)
    else:
        print(f"The primary of {name} is replica {view.primary.replica} on node {view.primary.node}.")


db_app.command()(rotate)
db_app.command()(upgrade)
db_app.command()(restore)
db_app.command()(copy)
db_app.command("base-backup")(base_backup)
db_app.command("delete-archive")(delete_archive)
