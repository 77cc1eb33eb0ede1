"""What `loggos members drain` says about a node's tasks."""

import pytest

from loggos.base.events import NodeDrainChanged
from loggos.files.state_machine import FilesStateMachine
from loggos.fleet.state.commands import ReportTask
from loggos.fleet.state.table_rows import TaskState
from loggos.node.registrations.state_machine import Drain
from loggos.operations.members.drain_progress import DrainSurvey
from loggos.streams.state_machine import StreamsMachine
from loggos.streams.topics.rebalancing import BrokerLayout
from tests.fleet.machine.world import World, batch, service


def progress_of(world, accepts_loss=False):
    drain = Drain(1, accepts_loss=accepts_loss)
    survey = DrainSurvey(drain, StreamsMachine().topics, BrokerLayout({}), FilesStateMachine().blocks.stores)
    survey.add_tasks(world.machine)
    survey.add_volumes(world.machine)
    return survey.result(is_draining=True)


def test_a_drain_that_waits_for_an_unready_replica_says_so():
    """(nomad#7432)"""
    world = World()
    world.apply(service(count=2), ticks=3)
    sick = world.open()[1]
    world.do(ReportTask(sick.node, sick.epoch, sick.id, pid=sick.pid, health="GET /health returned 500"))
    world.event(NodeDrainChanged(1, is_draining=True))
    world.control()
    progress = progress_of(world)
    assert not progress.can_remove and "`loggos fleet why api`" in progress.blockers[0]


@pytest.mark.parametrize(("nodes", "moves"), [(2, False), (3, True)])
def test_a_gang_leaves_a_draining_node_only_if_all_of_it_fits_elsewhere(nodes, moves):
    world = World(nodes)
    world.apply(batch(command="work", count=4, cpu=300, is_gang=True), ticks=2)
    assert any(task.node == 1 for task in world.open("job"))
    world.event(NodeDrainChanged(1, is_draining=True))
    assert any("no other node has room for job" in each for each in progress_of(world).blockers) != moves
    world.run(8)
    assert [(task.attempt, task.state) for task in world.open("job")] == [(int(moves), TaskState.RUNNING)] * 4
