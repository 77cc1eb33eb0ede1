"""The entry point `python -m loggos.cli.packages`, with which `loggos setup` reads and changes the Debian packages that a
cluster remembers. It runs as root on one of the machines, and prints the resulting list as JSON.
"""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Sequence

from loggos.backups.offsite.archives import latest_backup
from loggos.backups.partial_restore.source import BackupReader
from loggos.backups.repository.verify_and_prune import no_progress
from loggos.base.errors import LoggosError
from loggos.base.system_packages import SETTING_KIND
from loggos.cli.passphrase import open_repository
from loggos.client.admin_api import AdminClient
from loggos.machines.node_files import NodeFiles
from loggos.machines.node_settings import as_seen_locally, validated
from loggos.machines.systemd.own_node import OwnNode
from loggos.node.config import read
from loggos.node.settings import SettingsStateMachine
from loggos.protocols.api.members import MEMBERS_LIST
from loggos.protocols.api.settings import SETTINGS_LIST, SETTINGS_PUT, SETTINGS_REMOVE


def in_backup(url: str) -> list[str]:
    """Return the packages that the newest backup at `url` remembers. Raises LoggosError."""
    repository = open_repository(url, None)
    manifest, _ = latest_backup(repository, no_progress)
    return [row.name for row in BackupReader(repository, manifest).load(SettingsStateMachine()).of(SETTING_KIND)]


def change(api: AdminClient, added: Sequence[str], forgotten: Sequence[str]) -> list[str]:
    """Make the cluster remember and forget packages, and return those that it then remembers. Raises LoggosError."""
    remembered = {setting["name"] for setting in api.send(SETTINGS_LIST(SETTING_KIND))}
    for name in sorted(remembered.intersection(forgotten)):
        api.send(SETTINGS_REMOVE(SETTING_KIND, name))
    for name in sorted(set(added) - remembered):
        api.send(SETTINGS_PUT(SETTING_KIND, name))
    return sorted(remembered.union(added).difference(forgotten))


def _leader(config_dir: str) -> AdminClient:
    """Return a client of the leader, because this machine's node may lag behind. Without a leader, it asks that node."""
    files = NodeFiles.locate(None, config_dir)
    node = OwnNode(as_seen_locally(validated(read(files.config), files)))
    if node.member() is None:
        return node.api
    leaders = [each.console for each in node.api.send(MEMBERS_LIST()) if each.is_leader and each.node != node.config.id]
    return node.api.at([*filter(None, leaders), *node.api.consoles])


def main() -> None:
    """Do what the command line says."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--config-dir", required=True)
    parser.add_argument("--backup")
    parser.add_argument("--add", action="append", default=[])
    parser.add_argument("--forget", action="append", default=[])
    given = parser.parse_args()
    try:
        names = in_backup(given.backup) if given.backup else change(_leader(given.config_dir), given.add, given.forget)
    except LoggosError as error:
        sys.exit(str(error))
    print(json.dumps({"packages": names}))


if __name__ == "__main__":
    main()
