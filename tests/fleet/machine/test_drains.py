"""What `loggos members drain` says about a node's tasks."""

from loggos.app.drain_progress import DrainSurvey
from loggos.base.events import NodeDrainChanged
from loggos.files.state_machine import FilesStateMachine
from loggos.fleet.commands import Report
from loggos.node.registrations.state_machine import Drain
from loggos.streams.state_machine import StreamsMachine
from loggos.streams.topics.rebalancing import BrokerLayout
from tests.fleet.machine.world import World, service


def test_a_drain_that_waits_for_an_unready_replica_says_so():
    """(nomad#7432)"""
    world = World()
    world.apply(service(count=2), ticks=3)
    sick = world.open()[1]
    world.do(Report(sick.node, sick.epoch, sick.id, pid=sick.pid, health="GET /health returned 500"))
    world.event(NodeDrainChanged(1, is_draining=True))
    world.control()
    survey = DrainSurvey(Drain(1), StreamsMachine().topics, BrokerLayout({}), FilesStateMachine().blocks.stores)
    survey.add_tasks(world.machine)
    progress = survey.result(is_draining=True)
    assert not progress.can_remove and "`loggos fleet why api`" in progress.blockers[0]
