"""Measures a newcomer's waits: from a clone to the README's first response, its first `apply`, and a first `dev.py test`.

The last commit and an earlier one take turns. Each run has empty caches of pip and uv, and follows the README of its own commit.
It needs a package index, PostgreSQL, curl, the git history, and the default ports of `loggos up`.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from bench.release_time import THIS, Samples, table_of
from loggos.bench import report, workspace
from loggos.bench.against_releases import GOALS_RELEASE, ROOT

ACTIVATE: Final = ". venv/bin/activate"
# Each phase is named by the beginning of its command in the README.
CREATE: Final = "python3.14 -m venv"
INSTALL: Final = "pip install"
UP: Final = "loggos up"
APPLY: Final = "loggos fleet apply"
VISIT: Final = "curl"
PHASES: Final = (CREATE, INSTALL, UP, APPLY, VISIT)
RESPONSE: Final = "Visit number "
PORTS: Final = (2181, 8000)  # to which the README's commands connect
NOT_INHERITED: Final = ("LOGGOS_", "PYTHON", "VIRTUAL_ENV")
ERROR_CHARACTERS: Final = 2_000  # enough for pytest's summary
TOTAL: Final = "total"
CACHES: Final = ("PIP_CACHE_DIR", "UV_CACHE_DIR", "XDG_CACHE_HOME")
DATA: Final = "loggos-data"  # where `loggos up` keeps the nodes, with their caches


class StepFailedError(Exception):
    """A command of the README has failed, so the run has no valid time."""


def first_commands(readme: str) -> dict[str, str]:
    """Return the README's first command for each phase, without its comment."""
    blocks = re.findall(r"^```sh\n(.*?)^```", readme, re.M | re.S)
    lines = [line.partition(" # ")[0].strip() for line in "".join(blocks).splitlines()]
    lines = [line.replace("python3 -m venv", CREATE) for line in lines]  # so that an earlier commit gets the same Python
    return {phase: next(line for line in lines if line.startswith(phase)) for phase in PHASES}


def newcomer_variables(home: Path) -> dict[str, str]:
    """Return the variables of a terminal with empty caches, whose `python3.14` is this interpreter without its environment."""
    (home / "bin").mkdir()
    (home / "bin/python3.14").symlink_to(Path(sys.executable).resolve())
    variables = {name: value for name, value in os.environ.items() if not name.startswith(NOT_INHERITED)}
    caches = {name: str(home / name.lower()) for name in CACHES}
    return variables | caches | {"PATH": f"{home / 'bin'}{os.pathsep}{variables['PATH']}"}


class Newcomer:
    """Clones a commit below `home`, and types commands in the clone. `seconds` has the time of each phase."""

    def __init__(self, commit: str, home: Path) -> None:
        self.seconds: dict[str, float] = {}
        self.clone = home / "loggos"
        self.clone.mkdir()
        self._options: dict[str, Any] = {"cwd": self.clone, "env": newcomer_variables(home), "stdin": subprocess.DEVNULL}
        self.type("git clone", f"git clone --quiet --no-checkout {shlex.quote(str(ROOT))} . && git checkout --quiet {commit}")

    def type(self, phase: str, command: str) -> str:
        """Run a command and return its standard output. Raises StepFailedError."""
        began = time.monotonic()
        done = subprocess.run(["sh", "-ec", command], capture_output=True, text=True, check=False, **self._options)
        self.seconds[phase] = time.monotonic() - began
        if done.returncode:
            output = done.stdout[-ERROR_CHARACTERS:] + done.stderr[-ERROR_CHARACTERS:]
            raise StepFailedError(f"`{command}` exited with {done.returncode}:\n{output}")
        return str(done.stdout)

    def start_over(self) -> None:
        """Delete the cluster, the caches and the times. The clone and its installation stay."""
        for folder in (self.clone / DATA, *(Path(self._options["env"][name]) for name in CACHES)):
            if folder.exists():
                shutil.rmtree(folder)
        self.seconds.clear()

    @contextmanager
    def cluster(self, command: str) -> Iterator[None]:
        """Run `loggos up` during the block, which begins when the console's address is printed. Raises StepFailedError."""
        screen = self.clone.with_name("screen")
        began = time.monotonic()
        with ExitStack() as stack:
            output = stack.enter_context(screen.open("w"))
            words = ["sh", "-ec", f"{ACTIVATE}; exec {command}"]
            process = stack.enter_context(subprocess.Popen(words, stdout=output, stderr=output, **self._options))
            stack.callback(process.terminate)
            while not re.search(r"console.*http", screen.read_text("utf-8")):
                if process.poll() is not None:
                    raise StepFailedError(f"`{command}` exited with {process.returncode}:\n{screen.read_text('utf-8')}")
                time.sleep(0.05)
            self.seconds[UP] = time.monotonic() - began
            yield


def require_free_ports() -> None:
    """Raise StepFailedError if a port is in use, because the README's commands would then reach another cluster."""
    for port in PORTS:
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError as error:
            raise StepFailedError(f"the README needs port {port}: {error.strerror}. Stop the program that uses it.") from None


def install(newcomer: Newcomer) -> None:
    """Follow the README until Loggos is installed."""
    commands = first_commands((newcomer.clone / "README.md").read_text("utf-8"))
    newcomer.type(CREATE, commands[CREATE])
    newcomer.type(INSTALL, f"{ACTIVATE}; {commands[INSTALL]}")


def deploy(newcomer: Newcomer) -> None:
    """Follow the README from `loggos up` until its application responds."""
    commands = first_commands((newcomer.clone / "README.md").read_text("utf-8"))
    require_free_ports()
    with newcomer.cluster(commands[UP]):
        newcomer.type(APPLY, f"{ACTIVATE}; {commands[APPLY]}")
        response = newcomer.type(VISIT, commands[VISIT])
    if not response.startswith(RESPONSE):
        raise StepFailedError(f"the application's response is {response!r}, and does not begin with {RESPONSE!r}")


def first_response(newcomer: Newcomer) -> None:
    """Follow the README until its application responds."""
    install(newcomer)
    deploy(newcomer)


def first_test(newcomer: Newcomer) -> None:
    """Run the quick tests. Their set-up runs by itself first, so that it has a time of its own."""
    newcomer.type("set-up", "python3 dev.py venv")
    newcomer.type("tests", "python3 dev.py test")


class Figure(NamedTuple):
    """What is timed, with its floor and its goal as shares of the time that `phase` takes at the commit `against`.

    With `set_up`, each commit has one clone for all rounds, in which that runs first. Otherwise each round has its own.
    """

    title: str
    follow: Callable[[Newcomer], None]
    floor: float
    goal: float
    against: str = GOALS_RELEASE
    phase: str = TOTAL
    rounds: int = 2
    set_up: Callable[[Newcomer], None] | None = None


FIGURES: Final = {
    "response": Figure("from a clone to the README's first response", first_response, 0.5, 0.25),
    "apply": Figure("first apply against a4525bf9", deploy, 0.6, 0.3, "a4525bf9", APPLY, rounds=5, set_up=install),
    "test": Figure("a first `dev.py test`, with its set-up", first_test, 0.7, 0.5),
}


@contextmanager
def newcomer_of(commit: str, home: Path) -> Iterator[Newcomer]:
    """Yield a newcomer with a fresh clone, and delete the clone afterwards."""
    with tempfile.TemporaryDirectory(dir=home, ignore_cleanup_errors=True) as folder:
        yield Newcomer(commit, Path(folder))


def measure(figure: Figure, commits: dict[str, str], home: Path, rounds: int) -> Samples:
    """Return the seconds of each phase and of the whole, for each commit."""
    samples: Samples = defaultdict(list)
    kept: dict[str, Newcomer] = {}
    with ExitStack() as stack:
        if figure.set_up:
            for column, commit in commits.items():
                kept[column] = stack.enter_context(newcomer_of(commit, home))
                figure.set_up(kept[column])
        for number in range(rounds):
            for column in list(commits)[:: -1 if number % 2 else 1]:
                with nullcontext(kept[column]) if kept else newcomer_of(commits[column], home) as newcomer:
                    if kept:
                        newcomer.start_over()
                        os.sync()  # A node syncs its file system, and would otherwise wait for the files of the set-up.
                    figure.follow(newcomer)
                seconds = newcomer.seconds | {TOTAL: sum(newcomer.seconds.values())}
                print(f"{column}: {figure.title}: {seconds[figure.phase]:.1f} s", file=sys.stderr)
                for phase, phase_s in seconds.items():
                    samples[phase, column].append(phase_s)
    return samples


def add_figure(result: report.BenchReport, figure: Figure, samples: Samples) -> None:
    """Add a figure's phases and its share of the earlier commit's time to the report."""
    ours = median(samples[figure.phase, THIS])
    earlier = median(samples[figure.phase, figure.against])
    share = f"a share of {ours / earlier:.2f}; floor {figure.floor}, goal {figure.goal}"
    result.facts[figure.title] = f"{ours:.1f} s against {earlier:.1f} s, {share}"
    result.tables.append(table_of(f"Seconds: {figure.title}", samples, (figure.against, THIS)))
    if ours > figure.floor * earlier:
        result.problems.append(f"{figure.title}: the floor is missed")


def main() -> int:
    """Run the rounds."""
    parser = argparse.ArgumentParser(prog="python -m bench.first_run", description=__doc__)
    parser.add_argument("--only", choices=FIGURES, help="measure only this figure")
    parser.add_argument("--rounds", type=int, help="runs of each commit [default: 5 for apply, and otherwise 2]")
    parser.add_argument("--data", type=Path, help="where the clones and their caches are kept")
    parser.add_argument("--record", type=Path, help="the Markdown file that receives the results")
    given = parser.parse_args()
    if given.rounds is not None and given.rounds < 1:
        parser.error("--rounds must be at least 1")
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    part = f": {FIGURES[given.only].title}" if given.only else ""
    result = report.BenchReport(f"A newcomer's first run, with empty caches{part}")
    head = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True).strip()
    with workspace.directory(given.data, result) as home:
        for name in [given.only] if given.only else FIGURES:
            figure = FIGURES[name]
            try:
                samples = measure(figure, {figure.against: figure.against, THIS: head}, home, given.rounds or figure.rounds)
            except StepFailedError as error:
                result.problems.append(f"{figure.title}: {error}")
            else:
                add_figure(result, figure, samples)
    return report.conclude(result, given.record, parser.prog)


if __name__ == "__main__":
    sys.exit(main())
