"""A restore drill still starts on machines that the services nearly fill."""

import pytest

from loggos.databases.api.drill_api import drill_memory_mib
from loggos.fleet.managed.postgres.drill_task import MEMORY_MIB, SMALL_MEMORY_MIB
from loggos.fleet.specs.workloads import Resources
from tests.fleet.machine.world import OFFER, World, service


@pytest.mark.parametrize(
    ("nodes", "spare_mib", "wanted_mib"), [(1, 512, MEMORY_MIB), (1, 511, SMALL_MEMORY_MIB), (2, 0, MEMORY_MIB)]
)
def test_a_drill_is_small_only_if_no_node_has_room_for_the_usual_one(nodes, spare_mib, wanted_mib):
    world = World(nodes)
    world.apply(service(resources=Resources(100, OFFER.memory_mib - spare_mib, 10)), ticks=1)
    assert drill_memory_mib(world.machine) == wanted_mib
