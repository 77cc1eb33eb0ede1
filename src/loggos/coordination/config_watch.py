"""Fires the watches on /zookeeper/config when the cluster's members change.

That znode's data is generated on each node (zookeeper/reads.py), so no log command fires its watches.
"""

from __future__ import annotations

from collections.abc import Callable

from loggos.coordination.commands import CHANGED
from loggos.coordination.paths import CONFIG
from loggos.coordination.service import CoordinationService


def config_version(text: bytes) -> int:
    """Return the version in the last line of /zookeeper/config. It is 0 if the text is empty or the members never changed."""
    return int(text.rpartition(b"version=")[2] or b"0", 16)


class ConfigWatch:
    """Notifies one node's watchers of /zookeeper/config when its version has changed. It checks at each tick of `service`.

    `members_version` returns the slot of the last change of members. The znode's text is generated only while it shows another.
    """

    def __init__(self, service: CoordinationService, members_version: Callable[[], int]) -> None:
        self._service = service
        self._members_version = members_version
        self._version = config_version(service.options.members())
        service.tick_hooks.append(self._check)

    def _check(self, now_s: float) -> None:
        if self._members_version() == self._version:
            return
        service = self._service
        version = config_version(service.options.members())
        if version != self._version:
            self._version = version
            for watcher, event, path in service.watches.fire(CHANGED, CONFIG):
                watcher.notify(event, path, service.index)
                watcher.flush()
