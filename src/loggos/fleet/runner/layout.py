"""The files in a runner's directory."""

from __future__ import annotations

import os
import re
import stat
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Layout:
    """The paths below `root`. If `root` has the mode 2770, its group may use the socket and `downloads`."""

    root: Path

    @property
    def socket(self) -> Path:
        """The Unix socket on which the runner listens."""
        return self.root / "runner.sock"

    @property
    def lock(self) -> Path:
        """The file that the one runner of this directory keeps locked."""
        return self.root / "runner.lock"

    @property
    def shims_lock(self) -> Path:
        """The file that stays locked until a runner and all its shims have exited."""
        return self.root / "shims.lock"

    @property
    def own_log(self) -> Path:
        """The standard error of a runner that an agent has started."""
        return self.root / "runner.log"

    @property
    def downloads(self) -> Path:
        """Where the agent, which may be another user, stores archives for `prepare` commands."""
        return self.root / "downloads"

    @property
    def cache(self) -> Path:
        """Where `prepare` commands keep what they build. A task that has an account sees the account's cache here."""
        return self.root / "cache"

    @property
    def accounts(self) -> Path:
        """One cache for each account."""
        return self.root / "accounts"

    @property
    def account_table(self) -> Path:
        """The first id of each account, as a JSON object."""
        return self.root / "accounts.json"

    @property
    def tasks(self) -> Path:
        """One directory for each task that has not been forgotten."""
        return self.root / "tasks"

    @property
    def pools(self) -> Path:
        """One directory for each PgBouncer that runs."""
        return self.root / "pools"

    @property
    def set_aside(self) -> Path:
        """The directories of ended replicas that had data outside their volumes."""
        return self.root / "set-aside"

    @property
    def logs(self) -> Path:
        """One directory for each task whose output is kept."""
        return self.root / "logs"

    @property
    def trimmed_logs(self) -> Path:
        """Until when each application's output was removed for lack of space, as a JSON object."""
        return self.logs / "state" / "trimmed.json"

    @property
    def log_clock(self) -> Path:
        """The state of the clock by which output expires."""
        return self.logs / "state" / "clock.json"

    @property
    def volumes(self) -> Path:
        """One directory for each volume."""
        return self.root / "volumes"

    def volume(self, key: str) -> Path:
        """Return a volume's directory. Raises ValueError."""
        if not re.fullmatch(r"[A-Za-z0-9_-][A-Za-z0-9_.-]*", key):
            raise ValueError(f"{key!r} is not the key of a volume")
        return self.volumes / key

    def volume_keys(self) -> list[str]:
        """Return the keys of the volumes that exist. `volumes` may be the top of a file system."""
        return sorted(path.name for path in self.volumes.glob("[!.]*") if path.is_dir() and path.name != "lost+found")

    def task(self, task: int) -> Path:
        """Return the directory that holds everything of a task but its output."""
        return self.tasks / str(task)

    def hosts(self, task: int) -> Path:
        """Return the /etc/hosts of a task's container."""
        return self.task(task) / "hosts"

    def secrets(self, task: int) -> Path:
        """Return a task's $LOGGOS_SECRETS, without symbolic links, so that the path also exists inside a container."""
        return Layout(self.root.resolve()).task(task) / "secrets"

    def session(self, task: int) -> Path:
        """Return the Unix socket on which the shim of a session listens."""
        return self.root / f"session-{task}.sock"

    def checks(self, task: int) -> Path:
        """Return the Unix socket on which a task's shim takes the commands of health checks."""
        return self.root / f"checks-{task}.sock"

    def output(self, task: int) -> Path:
        """Return the directory of a task's output."""
        return self.logs / str(task)

    def is_shared(self) -> bool:
        """Return whether the directory was set up for an agent that is another user: set-group-ID and writable by the group."""
        wanted = stat.S_ISGID | stat.S_IWGRP
        return self.root.stat().st_mode & wanted == wanted

    def is_read_only(self) -> bool:
        """Return whether the tasks' directories are on a read-only file system."""
        with suppress(OSError):  # a start names any other error
            return bool(os.statvfs(self.tasks).f_flag & os.ST_RDONLY)
        return False

    def create(self) -> None:
        """Create the directories that are missing."""
        self.root.mkdir(mode=0o700, parents=True, exist_ok=True)
        for private in (self.cache, self.tasks, self.set_aside, self.logs):
            private.mkdir(mode=0o700, exist_ok=True)
        with suppress(FileExistsError):
            self.downloads.mkdir(mode=0o700)
            if self.is_shared():
                self.downloads.chmod(0o2770)
