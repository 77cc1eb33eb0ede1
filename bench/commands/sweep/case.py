"""How a case of the sweep is declared, and the cluster on which it runs.

Every thing that a subject creates has a name from `item`. A case is right if its output names the expected items.
"""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from enum import Enum, auto
from functools import cached_property
from itertools import count
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

import loggos
from bench.commands.comparison import LOGGOS, RUN_TIMEOUT_S
from loggos.bench.console import Browser
from loggos.bench.local_site import LocalSite
from loggos.client.admin_api import AdminClient
from loggos.client.cluster import Cluster
from loggos.protocols.api.users import USERS_ADD
from loggos.protocols.kafka.client import Kafka
from loggos.security.profile import load_profile
from loggos.testing import start_cluster

_ITEM: Final = re.compile(r"item[-_](\d{7})", re.IGNORECASE)
_THREADS: Final = 8
_PAGE_ITEMS_MIN: Final = 15  # The console's shortest pages have 20 rows, of which some show other things.
_PRELUDE: Final = f"""set -e -o pipefail
loggos() {{ {shlex.join(LOGGOS)} "$@"; }}
on_other() (unset LOGGOS_PROFILE; LOGGOS_CLUSTER=$OTHER_HOSTS loggos "$@")
python() {{ {shlex.quote(sys.executable)} "$@"; }}
"""


def item(number: int) -> str:
    """Return the name of a subject's item."""
    return f"item-{number:07}"


def items(size: int) -> list[str]:
    """Return the names of all items at a size."""
    return [item(number) for number in range(size)]


def for_all[T](work: Callable[[T], object], things: Iterable[T]) -> None:
    """Call `work` for each thing, several at a time."""
    with ThreadPoolExecutor(_THREADS) as pool:
        list(pool.map(work, things))


class Site:
    """Three secured nodes, and clients that `stack` closes. Commands run in `home`."""

    def __init__(self, nodes: LocalSite, home: Path, stack: ExitStack) -> None:
        self.nodes = nodes
        self.home = home
        self.profile = load_profile(nodes.profile)
        self.admin = AdminClient(self.profile.consoles, self.profile)
        kept = {name: value for name, value in nodes.environment.items() if not name.startswith("XDG_")}
        self.environment = kept | {"HOME": str(home)}  # Commands keep state there, such as the ledgers of jobs.
        self.browser: Browser | None = None
        self._stack = stack
        self._visitors = count()

    def connect(self) -> Cluster:
        """Return another client of the Python API, which the caller closes."""
        return loggos.connect(self.environment["LOGGOS_CLUSTER"], profile=self.profile)

    @cached_property
    def cluster(self) -> Cluster:
        """A client of the Python API."""
        return self._stack.enter_context(self.connect())

    @cached_property
    def kafka(self) -> Kafka:
        """An admin client of the brokers."""
        return self._stack.enter_context(Kafka(self.nodes.nodes[0]["kafka"], profile=self.profile))

    def start_other_cluster(self) -> None:
        """Start an unsecured node for mirrors, at $OTHER_HOSTS and $OTHER_KAFKA. `on_other` runs `loggos` against it."""
        if "OTHER_HOSTS" not in self.environment:
            other = self._stack.enter_context(start_cluster(kafka=True))
            self.environment |= {"OTHER_HOSTS": other.hosts, "OTHER_KAFKA": other.kafka}

    def sign_in_visitor(self) -> None:
        """Sign in to the console as an administrator whom it has not seen, because it caches the reads of each user."""
        name = f"visitor-{next(self._visitors)}"
        secret = self.admin.send(USERS_ADD(name=name, roles=("admin",)))["secret"]
        self.browser = Browser(self.nodes.ui, replace(self.profile, user=name, secret=secret))

    def shell(self, line: str) -> str:
        """Run a line of bash, and return its output. Raises RuntimeError if it fails."""
        command = ["bash", "-c", _PRELUDE + line]
        done = subprocess.run(
            command, cwd=self.home, env=self.environment, stdin=subprocess.DEVNULL, capture_output=True, timeout=RUN_TIMEOUT_S
        )
        if done.returncode:
            raise RuntimeError(f"`{line}` has failed: {(done.stderr or done.stdout)[-500:].decode(errors='replace')}")
        return done.stdout.decode(errors="replace")

    def run(self, step: Step, size: int) -> object:
        """Run a step, and return its output."""
        return self.shell(f"n={size}\n{step}") if isinstance(step, str) else step(self, size)


type Step = str | Callable[[Site, int], object]  # a line of bash with the size in $n, or a function of the size


class Expect(Enum):
    """The items that a right result names."""

    ALL = auto()
    NONE = auto()
    PAGE = auto()  # some, and at least _PAGE_ITEMS_MIN if there are as many
    TOTAL = auto()  # none is needed, but the result contains their number

    def is_met(self, output: str, size: int) -> bool:
        """Return whether the output is right at this size."""
        found = set(map(int, _ITEM.findall(output)))
        match self:
            case Expect.ALL:
                return found == set(range(size))
            case Expect.NONE:
                return not found
            case Expect.PAGE:
                return min(size, _PAGE_ITEMS_MIN) <= len(found) <= size
            case Expect.TOTAL:
                return re.search(rf"\b{size}\b", output.replace(",", "")) is not None


class Stock(NamedTuple):
    """Another tool that does a case's job. Its line is run and checked like ours, if `program` is installed."""

    title: str
    program: str
    line: str


class Case(NamedTuple):
    """One thing to time. Only `run` is timed. The output of `result` is checked, or without one that of `run`."""

    title: str
    run: Step
    expect: Expect = Expect.ALL
    before: Step = ""
    result: Step = ""
    stock: Stock | None = None


def command(line: str, expect: Expect = Expect.ALL, stock: Stock | None = None) -> Case:
    """Return the case of a `loggos` command that changes nothing."""
    return Case(line, f"loggos {line}", expect, stock=stock)


def page(path: str, expect: Expect = Expect.PAGE) -> Case:
    """Return the case of a user's first request for a page of the console."""
    return Case(
        f"page {path}",
        lambda site, _: site.browser and site.browser.request(path).decode(),
        expect,
        before=lambda site, _: site.sign_in_visitor(),
    )


class Subject(NamedTuple):
    """A kind of thing, its usual number, and the cases that handle it. `add` creates the items that have the given numbers."""

    name: str
    usual: int
    add: Callable[[Site, range], object]
    cases: tuple[Case, ...]
