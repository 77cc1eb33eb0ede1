"""What programs outside Loggos use counts against the nodes' offers."""

import pytest

from loggos.capacity.api.endpoints import PlanInputs
from loggos.capacity.impact.engine import what_if
from loggos.capacity.impact.inputs import Scenario, Use
from loggos.capacity.planning.outside_use import taken_from_offers
from loggos.capacity.planning.usage import Usage
from loggos.fleet.history.merge import Point
from loggos.fleet.history.series import Key
from tests.capacity.impact.test_engine import WEB, cluster

MIB = 1 << 20


def taken(usual=None, latest=None, cores=4.5, hours=48):
    """The node offers 4 cores and 8 GiB."""

    def series(values, count):
        values = {"cpu_total": cores, "memory_total": 9216 * MIB, **(values or {})}
        return {Key("node", "1", metric): [Point(0, value, value, 1, 10)] * count for metric, value in values.items()}

    inputs = PlanInputs(0, cluster(nodes=1).tables, [])
    return taken_from_offers(Usage(inputs, series(usual, hours), series(latest, 30))).get(1)


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        ({}, None),
        ({"usual": {"foreign_cpu": 0.05, "foreign_memory": 200 * MIB}}, None),
        ({"usual": {"foreign_cpu": 1, "steal": 0.5}}, Use(1500)),
        ({"latest": {"foreign_cpu": 4.5, "foreign_memory": 2048 * MIB}}, Use(3800, 2048)),
        ({"usual": {"foreign_cpu": 3}, "cores": 6.5}, Use(1000)),  # the node leaves two cores to other programs
        ({"usual": {"foreign_cpu": 3}, "latest": {"foreign_cpu": 0}, "hours": 1}, None),  # it has been stopped
    ],
)
def test_outside_use_is_taken_from_the_offer(history, expected):
    assert taken(**history) == expected


def test_a_starved_machine_does_not_survive():
    def impact(**fields):
        return what_if(cluster((WEB, 1), nodes=1, use={"web": Use(280)}, **fields), Scenario())

    assert impact().verdict == "survives"
    starved = impact(taken={1: Use(3900)})
    assert starved.verdict == "fails"
    assert str(starved.limits[0]) == "CPU of node 1 (less 3.90 cores that are used outside Loggos): 0.28 of 0.10 cores"
