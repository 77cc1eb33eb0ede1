"""The tasks that install a first release's requirements while its databases start."""

import pytest
from msgspec.structs import replace

from loggos.fleet.agent.launch import priority_of
from loggos.fleet.fleet_file.reader import parse_fleet_file
from loggos.fleet.rules.early_installs import early_installs
from loggos.fleet.specs.workloads import Code, LabelConstraint
from loggos.fleet.state.applications import ChangeSecrets, Deploy
from loggos.fleet.state.commands import Apply
from tests.fleet.machine.world import World

pytestmark = pytest.mark.slow

CODE = Code("a" * 64, "b" * 64)
FILE = """
application = { name = "shop", release = "migrate", build = "make" }
defaults = { uses = USES, env = { CFLAGS = "-O1" } }
postgres.db = {}
service.web = { command = "serve", route = "shop.test" }
"""


def installs(world, folder, code=CODE, uses='["db"]'):
    specs = parse_fleet_file(FILE.replace("USES", uses), folder / "fleet.toml").specs
    number = world.do(Deploy(tuple(spec if spec.postgres else replace(spec, code=code) for spec in specs)))
    return early_installs(world.machine, world.machine.releases["shop", number])


@pytest.fixture
def world():
    world = World()
    world.level = 9
    return world


def test_one_task_installs_with_the_variables_of_the_release_and_waits_for_nothing(world, tmp_path):
    world.do(ChangeSecrets("shop", (("shop.UV_INDEX_PASSWORD", b"sealed"),)))
    (task,) = installs(world, tmp_path)
    assert (task.code, task.uses, task.build, task.environment) == (CODE, (), (), (("CFLAGS", "-O1"),))
    assert [secret.name for secret in task.secrets] == ["shop.UV_INDEX_PASSWORD"]
    assert priority_of(task) == "service"
    world.do(Apply((task,)))
    assert world.machine.active_runs_of(task.name) and len(world.machine.releases_of("shop")) == 1


@pytest.mark.parametrize("settings", [{"uses": "[]"}, {"code": Code("a" * 64)}])
def test_there_is_none_without_a_wait_or_without_requirements(world, tmp_path, settings):
    assert not installs(world, tmp_path, **settings)


def test_a_later_release_has_none(world, tmp_path):
    assert installs(world, tmp_path)
    assert not installs(world, tmp_path, Code("c" * 64, "d" * 64))


def test_one_that_no_node_takes_is_stopped_when_its_release_ends(world, tmp_path):
    (task,) = installs(world, tmp_path)
    world.apply(replace(task, constraints=(LabelConstraint("zone", "=", ("typo",)),)), ticks=3)
    assert world.open(task.name)
    installs(world, tmp_path, Code("c" * 64, "d" * 64))
    world.run(3)
    assert not world.open(task.name) and world.workload(task.name).idle_ms
