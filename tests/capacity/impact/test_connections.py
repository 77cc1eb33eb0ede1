"""The connections of a database in what-ifs, in dry runs and for the autoscaler."""

import asyncio

import pytest
from msgspec.structs import replace

from loggos.capacity.autoscaling.autoscaler import Autoscaler
from loggos.capacity.impact.engine import what_if
from loggos.capacity.impact.inputs import ConnectionUse, Scenario, Use
from loggos.capacity.impact.release import release_fit
from loggos.capacity.planning.state import OWN_CONNECTIONS, state_of
from loggos.cli.fleet.fit import fit_lines
from loggos.fleet.agent.databases import DATABASE_VIEWS
from loggos.fleet.history.merge import Point
from loggos.fleet.history.series import Key, Sample
from loggos.fleet.managed.archive_status import ArchiveStatus
from loggos.fleet.managed.views import Activity, DatabaseView, ServiceConnections
from loggos.fleet.specs.workloads import Autoscale, Postgres, Signal, VolumeSpec
from tests.capacity.impact import test_engine
from tests.capacity.impact.test_engine import DB, cluster, printed
from tests.capacity.planning import months
from tests.fleet.history.test_holds import Context
from tests.fleet.machine.world import World, service

WEB = replace(test_engine.WEB, routes=(), uses=("db",))
MEASURED = {"connections": {"db": ConnectionUse({"web": 20}, 4)}}


def dry_run(state, *specs, changed=()):
    return " ".join(" ".join(fit_lines(release_fit(state, specs, (), changed))).split())


def test_a_what_if_counts_the_connections_of_the_replicas_that_a_load_calls_for():
    scaled = replace(WEB, autoscale=Autoscale(Signal.CPU, 100, 2, 10))
    state = cluster((DB, 1), (scaled, 1, 2), use={"web": Use(200), "db": Use(10)}, **MEASURED)
    assert "connections of db: 44 of 97 connections" in map(str, what_if(state, Scenario()).limits)
    assert "db is overloaded (it exceeds the connections of db: 124 of 97 connections)" in printed(state, load=3)


@pytest.mark.parametrize(
    ("web", "settings", "changed", "warning"),
    [
        ({"count": 3}, (), {"web"}, ""),
        ({"count": 5}, (), (), "The connections of db would run out: 104 are needed, of 97."),
        ({"count": 4}, (), {"web"}, "The connections of db during the rollout would run out: 104 are needed, of 97."),
        ({"count": 3, "surge": 2}, (), {"web"}, "during the rollout would run out: 104"),
        ({"count": 4}, (), (), "during a later rollout would run out: 104"),
        ({"count": 5}, (("max_connections", "200"),), {"web", "db"}, ""),
        ({"count": 2}, (("max_connections", "40"), ("superuser_reserved_connections", "5")), {"db"}, "44 are needed, of 35"),
        ({"count": 9, "uses": ()}, (), {"web"}, ""),
    ],
)
def test_a_dry_run_warns_of_connections_with_those_of_the_rollout(web, settings, changed, warning):
    state = cluster((DB, 1), (WEB, 1, 2), **MEASURED)
    said = dry_run(state, replace(WEB, **web), replace(DB, count=1, postgres=Postgres(settings=settings)), changed=changed)
    assert warning in said and ("would run out" in said) == bool(warning)
    assert said.startswith("The release fits.") == (not warning or "later" in warning)
    assert ("Afterwards" in said) == bool(warning and "rollout" not in warning)


@pytest.mark.parametrize(
    ("total", "expected"), [(50, ConnectionUse({"web": 20}, 10)), (6, ConnectionUse({"web": 3}, OWN_CONNECTIONS))]
)
def test_a_replica_has_no_more_connections_to_a_database_than_that_has(total, expected):
    usage = months.usage(1)
    usage.inputs = replace(usage.inputs, tables=cluster((DB, 1), (WEB, 1, 2)).tables)
    for name, metric, value in ("db", "connections", total), ("web", "replica_connections", 20), ("web", "replicas", 2):
        usage.hourly[Key("service", name, metric)] = [Point(usage.inputs.now_s - 3600, value, value, 1, 3600)]
    assert state_of(usage).connections == {"db": expected}


class Overloaded(Context):
    """Services that each need 10 replicas, of which each opens 10 connections."""

    def __init__(self, *names):
        super().__init__()
        self.names = names
        self.world = World(2)
        self.machine = self.world.machine
        scaled = {"cpu": 10, "uses": ("db",), "autoscale": Autoscale(Signal.REQUESTS, 10, 1, 10)}
        self.world.apply(service("db", cpu=10, count=1, postgres=Postgres(), volumes=(VolumeSpec("data", 1),)), ticks=5)
        self.world.apply(*(service(name, count=1, routes=(f"{name}.test",), **scaled) for name in names), ticks=5)
        for task in self.machine.open_tasks_of("db"):
            self.machine.tasks.put(replace(task, is_primary=True))
        self.most = 97
        self.answer(DATABASE_VIEWS, list[str], self._views)
        self.autoscaler = Autoscaler(self)

    async def _views(self, _):
        held = tuple(ServiceConnections(name, 10, 10) for name in self.names)
        activity = Activity(connections=4 + 10 * len(held), connections_max=self.most)
        return [DatabaseView("db", "ready", (), ArchiveStatus(), activity=activity, connections=held)]

    async def _sample(self, _):
        return Sample({Key("service", name, "in_flight"): 50.0 for name in self.names})

    async def propose(self, command):
        self.world.do(command)

    def check(self):
        self.now_s += 10
        asyncio.run(self.autoscaler._check())
        return [self.machine.workloads[name].replicas for name in self.names]


def test_the_autoscaler_leaves_connections_for_a_rollout_and_says_so():
    context = Overloaded("web")
    assert context.check() == [8]
    context.refused = {(node, DATABASE_VIEWS) for node in (1, 2)}
    assert context.check() == [8]
    said = " ".join(each.what for each in context.call("fleet.show", name="web").status.findings)
    assert "a further replica would exhaust the connections of db: each opens 10" in said and "94 of 97" in said
    context.refused = set()
    context.most = 30
    assert context.check() == [8]
    context.most = 197
    assert context.check() == [10]


def test_two_services_do_not_both_take_the_last_connections():
    assert sum(Overloaded("api", "web").check()) == 7
