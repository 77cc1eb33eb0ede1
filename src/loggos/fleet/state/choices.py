"""The rows and commands of an operator's choices, and of an application's own pages. They need RELEASES_LEVEL."""

from __future__ import annotations

from typing import Final

from loggos.base.state_machine import Command
from loggos.base.table import Record

PAGE_BYTES_MAX: Final = 64 << 10
ALL_PAGES_BYTES_MAX: Final = 8 << 20  # of all kept releases; every listing for a proxy has those that are served


class Choice(Record, frozen=True):
    """A user has stopped a workload of an application by name, or else has scaled it to `replicas`."""

    workload: str
    is_stop: bool
    user: str = ""
    wall_ms: int = 0
    replicas: int = 0
    is_overridden: bool = False  # by a release that is not done. If that is reverted, the count returns


class Maintenance(Record, frozen=True):
    """The user who enabled an application's maintenance mode, and the time."""

    user: str
    wall_ms: int


class Pages(Record, frozen=True):
    """The pages that the proxy serves for an application: their texts in a command, and their digests in a release."""

    maintenance: str = ""
    error: str = ""


class Page(Record, frozen=True):
    """The text of a page, which is kept while a release has its digest."""

    digest: str
    text: str


class StartApplication(Command, frozen=True, tag=140):
    """Starts a stopped application's databases, and returns the number of a release that starts its last good one."""

    name: str
    user: str = ""


class Resume(Command, frozen=True, tag=141):
    """Undoes the stop of one workload of an application. It starts no run."""

    name: str
    user: str = ""


class SetMaintenance(Command, frozen=True, tag=142):
    """Turns an application's maintenance mode on or off."""

    name: str
    is_on: bool
    user: str = ""
