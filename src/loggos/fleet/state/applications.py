"""The rows and commands of applications. controller/releases.py has the states of a release."""

from __future__ import annotations

import re
from enum import IntEnum
from typing import Final

import msgspec

from loggos.base.state_machine import Command
from loggos.base.table import Record
from loggos.fleet.managed.registry import is_database
from loggos.fleet.specs.workloads import RELEASE, LogRetention, QueueSpec, WorkloadSpec, scoped
from loggos.fleet.state.choices import Maintenance, Pages

APPLICATIONS_LEVEL: Final = 6  # the feature level of all commands in this file
INSTALLER_PREFIX: Final = "UV_INDEX_"  # of the secrets that only the installer receives
COPY_OF: Final = "copy of "  # no user's name has a space
VARIABLE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")

Members = tuple[tuple[str, int], ...]  # workloads and their revisions, sorted by name


def prefix_of(application: str) -> str:
    """Return the start of an application's names. Grants and owners refer to the application by it."""
    return scoped(application, "")


def preview_prefix(application: str) -> str:
    """Return the start of the names of an application's previews."""
    return f"{application}-preview-"


def scope_of(name: str) -> str:
    """Return the application under whose prefix a workload or secret is, or "". That application need not exist."""
    return name.partition(".")[0] if "." in name else ""


def is_release_command(spec: WorkloadSpec) -> bool:
    """Return whether a specification is that of an application's release command."""
    return bool(spec.application) and spec.name == scoped(spec.application, RELEASE)


def is_released(spec: WorkloadSpec) -> bool:
    """Return whether a workload is a member of its application's releases. A database is not, so that no revert touches it."""
    return bool(spec.application) and not is_database(spec)


def sets_retention(spec: WorkloadSpec) -> bool:
    """Return whether applying a specification makes its `logs` the application's. Nothing else changes that setting."""
    return is_released(spec) and not spec.is_temporary


class ReleaseState(IntEnum):
    """The state of a release."""

    WAITING = 0
    PREPARING = 1
    ROLLING = 2
    REVERTING = 3
    DONE = 4
    FAILED = 5
    SUPERSEDED = 6
    STOPPED = 7


class Environment(Record, frozen=True):
    """Marks an application as the environment `name` of the application `base`, or as a preview with its overrides."""

    base: str
    name: str
    branch: str = ""  # of a preview, like the further fields
    secrets_from: str = ""  # the environment's application, which need not exist
    lifetime_ms: int = 0
    expires_ms: int = 0  # in cluster time (safety rule 14)
    expires_wall_ms: int = 0  # for display
    separated_since: int = 0  # the first release whose fleet file was checked for access that it would inherit, or 0

    @property
    def is_production(self) -> bool:
        """Whether its name says that it is production itself, and no copy."""
        return self.name in ("prod", "production")

    @property
    def label(self) -> str:
        """What it is, for people."""
        return f"preview {self.branch} of {self.base}" if self.branch else f"environment {self.name} of {self.base}"

    @property
    def copier(self) -> str:
        """Stands for the user who set a secret that a preview has from its environment."""
        return f"{COPY_OF}{self.secrets_from}"


class Application(Record, frozen=True):
    """An application. `pending`, `current` and `good` are numbers of its releases, or 0."""

    name: str
    term: int = 0  # the index of the last change to it or its releases
    pending: int = 0  # is WAITING or PREPARING, and has changed no workload that was serving
    current: int = 0  # the last one that began to roll
    good: int = 0  # the last one that was DONE
    is_stopped: bool = False
    is_removed: bool = False  # its rows are dropped once its workloads are gone
    resumed_by: int = 0  # the first release after a stop, until one is done or reverts. Till then, workloads may be left stopped
    environment: Environment | None = None
    maintenance: Maintenance | None = None
    first_task: int = 0  # lower ids belonged to a removed application of this name; 0 if it was created below level 7
    created_wall_ms: int = 0  # likewise
    logs: LogRetention | None = None  # of the file that was applied last
    restored_wall_ms: int = 0  # when it came from a backup, which holds no logs

    @property
    def is_preview(self) -> bool:
        """Whether it was created as a preview, and so expires."""
        return self.environment is not None and bool(self.environment.branch)


class GitCommit(Record, frozen=True):
    """The commit that was checked out when a release was applied."""

    digest: str
    subject: str
    author: str
    is_dirty: bool  # some of what was uploaded was not committed

    @property
    def label(self) -> str:
        """The value of $LOGGOS_COMMIT."""
        return f"{self.digest}-dirty" if self.is_dirty else self.digest

    @property
    def short(self) -> str:
        """Its name for people."""
        return f"{self.digest[:10]}-dirty" if self.is_dirty else self.digest[:10]


class AppRelease(Record, frozen=True):
    """One revision of each of an application's workloads. These are kept with it, even without a row of the workload."""

    application: str
    number: int
    members: Members
    reason: str
    user: str = ""
    wall_ms: int = 0
    state: ReleaseState = ReleaseState.WAITING
    is_applied: bool = False  # from a file, so it also runs one-off tasks, and undoes stops and counts unless it `keeps` them
    changed: tuple[str, ...] = ()
    started: tuple[str, ...] = ()  # the services that got their revisions early, because its command uses them
    run: int = 0  # of its release command
    restores: int = 0  # the release to which a user reverted with it
    fallback: int = 0  # the release to which its failure reverted
    is_withdrawn: bool = False  # a user has reverted from it
    commands_since: tuple[int, ...] = ()  # the later releases whose commands have started
    failure: str = ""
    failed_workload: str = ""
    ended_wall_ms: int = 0
    commit: GitCommit | None = None
    keeps: tuple[str, ...] = ()  # the schedules, and the services whose counts its file does not name
    starts: int = 0  # the release that `loggos fleet start` starts with it
    pages: Pages | None = None


class Project(Record, frozen=True):
    """What identifies the folder of a fleet file: a label for people, and digests by kind (rules/projects.py)."""

    label: str
    marks: tuple[tuple[str, tuple[str, ...]], ...] = ()


class Owner(Record, frozen=True):
    """The project that last applied a workload, or the application with the prefix `name`."""

    name: str
    project: Project
    term: int
    guards_secrets: bool = False  # its application was removed, and no other project may get the secrets that were kept


class Deploy(Command, frozen=True, tag=50):
    """Applies a project's file. The workloads of an application become a release, whose number is returned.

    The proposer has compared `project` with the owners, the latest of whose terms was `owners_term`.
    """

    specs: tuple[WorkloadSpec, ...]
    queues: tuple[QueueSpec, ...] = ()
    user: str = ""
    project: Project | None = None
    owners_term: int = 0
    commit: GitCommit | None = None
    environment: Environment | None = None
    copies: tuple[tuple[str, bytes], ...] = ()  # the sealed secrets that a preview gets; an empty one is removed
    reason: str = ""  # of the release, unless that is "apply"
    keeps: tuple[str, ...] = ()
    pages: Pages | None = None

    def encoded(self) -> bytes:
        """Return the command without the fields after `owners_term` unless one is set, since level 6 rejects a longer array."""
        known = (self.specs, self.queues, self.user, self.project, self.owners_term)
        return msgspec.msgpack.encode((self.__struct_config__.tag, *known)) if self == Deploy(*known) else super().encoded()


class RevertApplication(Command, frozen=True, tag=51):
    """Makes a release with the revisions and secrets of the earlier `release`, and returns its number."""

    name: str
    release: int
    user: str = ""


class StopApplication(Command, frozen=True, tag=52):
    """Stops an application's workloads and releases. With `is_removed`, they and its secrets are dropped."""

    name: str
    is_removed: bool = False
    user: str = ""


class ChangeSecrets(Command, frozen=True, tag=53):
    """Sets and removes an application's secrets by their full names, all or none. Returns the release that this makes, or 0."""

    application: str
    sealed: tuple[tuple[str, bytes], ...] = ()
    removed: tuple[str, ...] = ()
    user: str = ""


class AdvanceRelease(Command, frozen=True, tag=54):
    """The controller moves a release to its next state."""

    name: str
    term: int
    release: int
    state: ReleaseState
    failure: str = ""
    failed_workload: str = ""


class DropApplication(Command, frozen=True, tag=55):
    """The controller drops a removed application that has no workloads left."""

    name: str
    term: int
