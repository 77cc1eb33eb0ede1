"""The options and the output of `loggos restore` for one topic, path or table."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

from typer import Option

from loggos.base.errors import ConfigError
from loggos.base.extras import require_extra
from loggos.cli.cluster_choice import ClusterChoice
from loggos.cli.connection import AdminOptions
from loggos.cli.escaping import escape_controls
from loggos.cli.exit_codes import CommandError, Situation
from loggos.cli.probe import require_cluster
from loggos.client.admin_api import AdminClient
from loggos.client.errors import Refused

if TYPE_CHECKING:
    from loggos.backups.partial_restore.source import BackupReader

TopicOption = Annotated[str | None, Option("--topic", metavar="NAME", help="Restore this topic into the running cluster")]
PathOption = Annotated[
    str | None, Option("--path", metavar="PATH", help="Restore this file or directory into the running cluster")
]
TableOption = Annotated[str | None, Option("--table", metavar="NAME", help="Restore this table into the running cluster")]
AsOption = Annotated[str | None, Option("--as", metavar="NAME", help="Name or path of the copy, which must not exist")]
RepublishOption = Annotated[
    bool, Option("--republish", help="With --path, let the backup's bucket policy and ACLs make objects public again")
]


class Selection(NamedTuple):
    """What to restore, and under which name. `kind` is "topic", "path" or "table"."""

    kind: str
    source: str
    target: str


def select(target: str | None, *, is_whole: bool, **sources: str | None) -> Selection | None:
    """Return what the options select, or None for the whole backup. `is_whole` means that an option for that is given."""
    given = [(kind, name) for kind, name in sources.items() if name is not None]
    if not given and target is None:
        return None
    if len(given) != 1 or not target:
        raise ConfigError("name one --topic, --path or --table, and the name of its copy with --as")
    kind, name = given[0]
    if is_whole:
        raise ConfigError(f"--{kind} restores into a running cluster: leave out the options for a new one, such as --data")
    if kind == "table":
        require_extra("restoring a table", "sql", "pyiceberg")
    return Selection(kind, name, target)


def restore_selection(
    backup: BackupReader, selection: Selection, cluster: ClusterChoice, *, as_json: bool, republish: bool = False
) -> str:
    """Restore the selection into the cluster, and return the text to print."""
    kind, source, target = selection
    managed = cluster.managed
    if kind == "topic":
        admin = AdminOptions(managed, Path(managed.profile_path) if managed.profile_path else None)
        result = _restore_topic(backup, selection, managed, admin.client())
    else:
        result = _restore_files(backup, selection, managed, republish=republish)
    if as_json:
        return json.dumps({"backup": backup.manifest.name, **selection._asdict(), **result})
    counts = ", ".join(f"{key}: {value:,}" for key, value in result.items() if isinstance(value, int))
    lines = [f"Restored {kind} {source} of backup {backup.manifest.name} as {target} ({counts}).", *result.get("notes", ())]
    if backup.manifest.is_secured:
        lines.append(f"Grants follow names, so check who may use {target}.")
    return "\n".join(map(escape_controls, lines))


def _restore_topic(backup: BackupReader, selection: Selection, cluster: ClusterChoice, admin: AdminClient) -> dict[str, Any]:
    from loggos.backups.partial_restore.topics import restore_topic
    from loggos.cli.brokers import brokers_of
    from loggos.protocols.kafka.client import Kafka

    with Kafka(brokers_of(cluster), profile=cluster.profile) as kafka:
        partitions, notes = restore_topic(backup, kafka, admin, selection.source, selection.target)
    records = sum(each.records for each in partitions)
    return {"records": records, "partitions": [each._asdict() for each in partitions], "notes": notes}


def _restore_files(backup: BackupReader, selection: Selection, cluster: ClusterChoice, *, republish: bool) -> dict[str, Any]:
    from loggos.analytics.tables.pointers import Pointers
    from loggos.backups.partial_restore.files import restore_path
    from loggos.client.cluster import connect

    require_cluster(cluster.hosts, cluster.profile)
    try:
        with connect(cluster.hosts, profile=cluster.profile) as client:
            if selection.kind == "path":
                return restore_path(backup, client.fs, selection.source, selection.target, republish=republish)._asdict()
            from loggos.backups.partial_restore.tables import restore_table

            return restore_table(backup, Pointers(client), selection.source, selection.target)._asdict()
    except (OSError, Refused) as error:
        is_denied = isinstance(error, PermissionError | Refused)
        advice = "run it as an administrator, who can set owners" if is_denied else "fix that, and run the restore again"
        raise CommandError(Situation.REJECTED, f"cannot restore {selection.target}: {error}: {advice}") from None
