"""The log decides which task builds, and from which file every task of a revision starts."""

import pytest
from msgspec.structs import replace

from loggos.fleet.api.application_status import release_view
from loggos.fleet.code.request import BUILD, ENVIRONMENT
from loggos.fleet.specs.bounds import RELEASES_KEPT
from loggos.fleet.specs.workloads import Code
from loggos.fleet.state.applications import Deploy, StopApplication
from loggos.fleet.state.artifacts import ClaimArtifact, PublishArtifact, pinned_code, with_last_rebuild
from loggos.fleet.state.commands import ReportTask
from loggos.fleet.state.table_rows import Cause, Exit, TaskState
from loggos.operations.code_store import needed_archives
from tests.fleet.machine.world import World, batch, service

ONE, TWO, INPUTS = "1" * 64, "2" * 64, "f" * 64


def specs(version=1, name="shop", code=None):
    members = service(f"{name}.web"), service(f"{name}.worker"), batch(f"{name}.report", cron="0 0 * * *")
    return tuple(replace(each, application=name, code=code or Code(f"{version:064x}"), build=("make",)) for each in members)


class Builders(World):
    level = 7
    is_preparing = True

    def _tend(self, host, task):
        if not (self.is_preparing and task.state is TaskState.PLACED):
            super()._tend(host, task)

    def deploy(self, *arguments, **settings):
        self.is_preparing = True
        self.do(Deploy(specs(*arguments, **settings)))
        self.run(2)
        return self.machine.tasks_in(TaskState.PLACED)

    def finish(self):
        self.is_preparing = False
        self.run(8)

    def claim(self, task, inputs=INPUTS, kind=BUILD, platform="linux", lost=""):
        self.do(ClaimArtifact(task.node, self.hosts[task.node].epoch, task.id, kind, inputs, platform, ("API_URL",), lost))
        rows = [row for row in self.machine.artifacts if (task.workload, task.revision) in [each[:2] for each in row.bindings]]
        return next(row for row in rows if (row.kind, row.platform) == (kind, platform))

    def publish(self, task, sha256="", failure="", inputs=INPUTS, kind=BUILD, platform="linux"):
        epoch = self.hosts[task.node].epoch
        return self.propose(PublishArtifact(task.node, epoch, task.id, kind, inputs, platform, sha256, failure))

    def fail(self, task):
        self.do(ReportTask(task.node, task.epoch, task.id, exit=Exit(Cause.NOT_STARTED), has_ended=True))

    def release(self, version=1, sha256=ONE, inputs=INPUTS):
        for task in self.deploy(version):
            self.claim(task, inputs)
            self.publish(task, sha256, inputs=inputs)
        self.finish()


@pytest.fixture
def world():
    return Builders()


def test_one_task_builds_for_each_platform(world):
    first, second = world.deploy()
    assert world.claim(first).task == world.claim(second).task == first.id
    assert world.claim(second, platform="other").task == second.id
    world.publish(first, ONE)
    assert world.claim(second).sha256 == ONE


def test_of_two_racing_builders_the_first_to_publish_wins(world):
    first, second = world.deploy()
    world.claim(first)
    world.silence(first.node)
    assert world.claim(second).task == second.id
    assert not world.publish(first, ONE).is_done
    world.join(first.node)
    world.run(1)
    assert world.publish(first, ONE).is_done and world.publish(second, TWO).is_done
    assert world.claim(second).sha256 == ONE


def test_a_builder_that_ends_without_a_verdict_is_replaced(world):
    first, second = world.deploy()
    world.claim(first)
    world.fail(first)
    assert world.machine.tasks[first.id].is_node_failure and world.claim(second).task == second.id


def test_a_failed_build_fails_the_release_once_and_the_next_apply_tries_again(world):
    world.release()
    first, second = world.deploy(2)
    world.claim(first, TWO)
    world.publish(first, failure="exited with code 3", inputs=TWO)
    world.fail(first)
    assert world.claim(second, TWO).failure
    world.finish()
    assert release_view(world.machine, world.machine.releases["shop", 2]).log_task == first.id
    again = world.deploy(2)[0]
    row = world.claim(again, TWO)
    assert (row.task, row.failure) == (again.id, "")


def test_a_task_moves_to_a_platform_whose_build_has_not_failed(world):
    first, second = world.deploy()
    world.claim(first, platform="other")
    world.publish(first, ONE, platform="other")
    world.claim(first)
    world.publish(first, failure="exited with code 3")
    world.fail(first)
    assert world.machine.tasks[first.id].is_node_failure and world.claim(second).failure


def test_a_revision_keeps_its_build_and_another_application_gets_none_of_it(world):
    first, second = world.deploy()
    world.claim(first)
    assert not world.publish(second, TWO).is_done
    assert not world.publish(first, "../secret").is_done
    world.publish(first, ONE)
    assert not world.propose(ClaimArtifact(first.node, first.epoch, first.id, BUILD, TWO, "linux")).is_done
    assert world.claim(world.deploy(name="other")[-1]).sha256 == ""


def test_only_a_lost_environment_is_made_again(world):
    first, _ = world.deploy()
    for kind, left in (BUILD, ONE), (ENVIRONMENT, ""):
        world.claim(first, kind=kind)
        world.publish(first, ONE, kind=kind)
        assert world.claim(first, kind=kind, lost=ONE).sha256 == left


@pytest.mark.slow
def test_a_file_is_needed_for_as_long_as_a_kept_revision_starts_from_it(world):
    world.release()
    for version in range(2, RELEASES_KEPT + 30):
        assert version > RELEASES_KEPT or ONE in needed_archives(world.machine)
        world.release(version, TWO, f"{version:064x}")
    assert ONE not in needed_archives(world.machine) and all(row.sha256 == TWO for row in world.machine.artifacts)


def test_a_pinned_build_outlasts_its_source_and_a_removed_application_leaves_nothing(world):
    world.release()
    code = pinned_code(world.machine, world.machine.releases["shop", 1], "shop.report")
    assert {name for pin in code.pinned for name in pin.variables} == {"API_URL"}
    world.do(StopApplication("shop", is_removed=True))
    world.finish()
    assert not len(world.machine.artifacts)
    task = world.deploy(name="live", code=code)[0]
    assert ONE in needed_archives(world.machine) and world.claim(task, TWO).sha256 == ONE
    assert [row.task for row in world.machine.artifacts] == [0]  # by which the commands know a promoted build


def test_applying_again_does_not_undo_a_rebuild(world):
    rebuilt = Code(f"{1:064x}", rebuild=5)
    world.deploy(code=rebuilt)
    assert with_last_rebuild(world.machine, specs(1)[0]).code == rebuilt
    assert with_last_rebuild(world.machine, specs(2)[0]) == specs(2)[0]


def test_nothing_is_recorded_below_its_feature_level(world):
    first, _ = world.deploy()
    world.level = 6
    assert "level 7" in world.propose(ClaimArtifact(first.node, first.epoch, first.id, BUILD, INPUTS, "linux")).reason
