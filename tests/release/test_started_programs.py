"""Between pip's upgrade and its restart, a node of an earlier release starts this release's modules with `python -m`."""

import ast
import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from tests.chaos.releases import released
from tests.cli.kit import DEADLINE_S, environment
from tests.fleet.running import running_fleet
from tests.skip_ledger import RELEASES

# Benchmarks, the tour and the simulator are commands that end, so no installed node runs them across an upgrade.
TOOLS = re.compile(r"loggos\.(app\.)?(bench|tour|sim|simulation)\.")
RELEASED_CHECK = """
import sys
from loggos.operations.checks.duty import check_capacity
from loggos.operations.checks.target import Target
from loggos.operations.problems.kinds import problem

ended = problem("capacity_forecast", "cpu", "what", "cause", "remedy")
print(check_capacity(Target([{"zookeeper": sys.argv[1]}]), [ended]))
"""


def started_by(module, text):
    """Yield the modules that follow -m in a module's source, in a command line or in a list of arguments."""
    yield from re.findall(r'-m(?: |",\s+")(loggos(?:\.\w+)*)', text)
    if re.search(r'"-m",\s+__name__', text):
        yield module
    for name in re.findall(r'"-m",\s+(\w+)\.__name__', text):
        yield re.search(rf"from (\S+) import {name}\n", text)[1] + f".{name}"


def is_program(module):
    spec = find_spec(module)
    if spec is None or spec.origin is None:
        return False
    if spec.submodule_search_locations:
        return find_spec(f"{module}.__main__") is not None
    statements = ast.parse(Path(spec.origin).read_bytes()).body
    return any(isinstance(each, ast.If) and ast.unparse(each.test) == "__name__ == '__main__'" for each in statements)


@pytest.mark.slow
@pytest.mark.parametrize("commit", RELEASES)
def test_every_module_that_a_release_starts_is_still_a_program(tmp_path, commit):
    source = released(tmp_path, commit)
    started = set()
    for path in source.rglob("*.py"):
        module = ".".join(path.relative_to(source).with_suffix("").parts)
        if not TOOLS.match(module):
            started.update(started_by(module, path.read_text("utf-8")))
    assert "loggos" in started
    assert [module for module in sorted(started) if not is_program(module)] == []


@pytest.mark.process
def test_a_released_monitor_can_run_the_capacity_check(tmp_path):
    # Unlike PYTHONPATH, this does not reach the child process, which therefore runs the present code.
    program = f"import sys; sys.path.insert(0, {str(released(tmp_path, 'ea337513'))!r}){RELEASED_CHECK}"
    with running_fleet(1) as fleet:
        command = [sys.executable, "-c", program, fleet.hosts]
        done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=DEADLINE_S)
    assert done.stdout == "[]\n", done.stderr
