"""The running totals from which placements are checked."""

from loggos.base.steps import run_steps
from loggos.fleet.rules.room import Room
from loggos.fleet.specs.workloads import QueueSpec, Resources
from loggos.fleet.state.commands import Apply, Assignment, Place, Stop
from tests.fleet.machine.world import World, service


def test_the_totals_follow_ended_tasks_and_a_restore():
    world = World(1)
    machine = world.machine
    world.do(Apply((), (QueueSpec("team", 1, limit=(("cpu_milli", 500),)), QueueSpec("night", 1, parent="team"))))
    spec = service(resources=Resources(300, 10, 10, gpus=1), port=8080, queue="night")

    def obstacles(without=()):
        room = Room(machine, without)
        wanted = [(service(port=8080), None), (service(cpu=300, queue="team"), None), (service(cpu=800), None), (spec, (0,))]
        return [bool(room.obstacle(one, machine.nodes[1], devices)) for one, devices in wanted]

    world.apply(spec)
    world.control()
    (task,) = world.open()
    world.do(Place(1, machine.nodes[1].epoch, (Assignment(task.id, task.term, 1, machine.nodes[1].epoch, "", (0,)),)))
    assert all(obstacles()) and not any(obstacles(without=[machine.tasks[task.id]]))
    snapshot = list(machine.snapshot())
    world.do(Stop("api"))
    world.run(10)
    assert not any(obstacles())
    run_steps(machine.restore_steps(snapshot))()
    assert all(obstacles())
