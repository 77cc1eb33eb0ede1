"""When failed checks make a ready replica unready, or count it as hung. All of it runs in virtual time."""

import asyncio
from math import inf
from types import SimpleNamespace

import pytest

from loggos.fleet.agent.health import CALM_PAUSE_S, FAILURES_MAX, READY_PAUSE_S, HealthCheck
from loggos.fleet.agent.patience import LATE_CHECKS_MAX, PATIENCE_S_MAX, PATIENCE_S_MIN
from loggos.fleet.agent.probes import Check, Checks
from loggos.fleet.agent.tally import load_of
from loggos.protocols.service_watch import Outcomes
from loggos.sim.environment.hosts import SimEnvironment
from tests.fleet.agent.failures import TIMEOUT, bad_status
from tests.fleet.machine.world import World, service

PROBES = 20
READY = Check("/")
LIVE = Check("/", timeout_s=5)
CHECK_S = 7  # from one liveness check that times out to the next


def load_with(counts, **fields):
    """Return the load of a replica for which one proxy reports `counts()`."""
    world = World(1)
    world.apply(service(routes=("a.org",), ready="/", **fields), ticks=1)
    task = world.open()[0]
    address = f"{world.machine.nodes[task.node].offer.host}:80"

    async def ask(*request):
        return {"proxy": {address: counts(), "other:80": Outcomes(100 * round(now_s()), waiting_ms=9_000)}}

    spawner = SimpleNamespace(spawn=lambda coroutine, name: asyncio.ensure_future(coroutine))
    env = SimpleNamespace(clock=SimpleNamespace(monotonic=now_s), spawner=spawner)
    return load_of(SimpleNamespace(machine=world.machine, ask=ask, env=env), task, 80)


def now_s():
    return asyncio.get_running_loop().time()


@pytest.mark.parametrize(
    ("failure", "counts", "failed_probes"),
    [
        pytest.param(TIMEOUT, lambda probes: Outcomes(10 * probes), None, id="busy"),
        pytest.param(TIMEOUT, lambda probes: Outcomes(1_000), FAILURES_MAX, id="hung"),
        pytest.param(TIMEOUT, lambda probes: Outcomes(min(probes, 5)), 5 + FAILURES_MAX, id="busy, and then hung"),
        pytest.param(TIMEOUT, lambda probes: Outcomes(probes, 2 * probes), FAILURES_MAX, id="failing"),
        pytest.param(TIMEOUT, lambda probes: Outcomes(0, probes, waiting_ms=5), FAILURES_MAX, id="failing under traffic"),
        pytest.param(bad_status(503), lambda probes: Outcomes(10 * probes), FAILURES_MAX, id="refusing"),
    ],
)
def test_only_a_timeout_is_excused_and_only_while_requests_succeed(failure, counts, failed_probes):
    probes = []
    changes = []

    async def probe(port, check):
        if check == READY:
            probes.append(port)
        return failure

    async def follow():
        health = HealthCheck(SimpleNamespace(failure=probe), {"": 80}, lambda: changes.append(len(probes)), True, "")
        load = load_with(lambda: counts(len(probes)))
        await asyncio.wait_for(health.follow_readiness(Checks(ready=READY), load), 2 * PROBES)

    with SimEnvironment(1) as env, pytest.raises(TimeoutError):
        env.run(follow())
    assert len(probes) >= PROBES
    assert changes == ([] if failed_probes is None else [failed_probes])


class Replica:
    """One synchronous worker with a listen queue, behind a proxy that sends it every request at once.

    `arrivals` has the time and the work of each request. The worker also does the work of visitors who have left.
    """

    def __init__(self, arrivals, leaves_s=5.0, hangs_s=inf):
        self._leaves_s = leaves_s
        self._hangs_s = hangs_s
        self._requests = []  # when each arrives, and when it is answered
        self.open_checks = self.open_checks_max = 0
        done_s = 0.0
        for at_s, work_s in arrivals:
            done_s = max(done_s, at_s) + work_s
            self._requests.append((at_s, done_s if done_s < hangs_s else inf))

    def counts(self, at_s):
        arrived = [(began_s, done_s - began_s) for began_s, done_s in self._requests if began_s <= at_s]
        waits_s = [(at_s - began_s, min(needed_s, self._leaves_s), needed_s) for began_s, needed_s in arrived]
        return Outcomes(
            succeeded=sum(needed_s <= min(age_s, wait_s) for age_s, wait_s, needed_s in waits_s),
            unanswered=sum(
                1 <= min(wait_s, 5) <= age_s and needed_s > min(self._leaves_s, 5) for age_s, wait_s, needed_s in waits_s
            ),
            waiting_ms=round(1000 * max((age_s for age_s, wait_s, _ in waits_s if age_s < wait_s), default=0)),
        )

    async def failure(self, port, check):
        at_s = now_s() - self.began_s
        done_s = max((done_s for began_s, done_s in self._requests if began_s <= at_s), default=0)
        wait_s = max(done_s - at_s, 0) if at_s < self._hangs_s else inf
        self.open_checks += 1
        self.open_checks_max = max(self.open_checks, self.open_checks_max)
        try:
            await asyncio.sleep(min(wait_s, check.timeout_s))
        finally:
            self.open_checks -= 1
        return TIMEOUT if wait_s > check.timeout_s else None

    def verdicts(self, for_s, **fields):
        """Return when it first counts as unready and as hung, or `inf` for never."""
        times_s = [inf, inf]

        def note():
            for index, is_bad in enumerate((not self.health.is_ready, self.health.hang)):
                if is_bad:
                    times_s[index] = min(times_s[index], now_s() - self.began_s)

        def load():
            return load_with(lambda: self.counts(now_s() - self.began_s), **fields)

        async def follow():
            self.began_s = now_s()
            health = self.health = HealthCheck(self, {"": 80}, note, True, "")
            loops = asyncio.gather(health.follow_readiness(Checks(ready=READY), load()), health.follow_liveness(LIVE, 60, load()))
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(loops, for_s)
            await asyncio.sleep(1)
            assert self.open_checks == 0

        with SimEnvironment(1) as env:
            env.run(follow())
        return tuple(times_s)


def steady(per_s, work_s, for_s):
    """Return arrivals that begin after the first checks have passed."""
    return [(3 + number / per_s, work_s) for number in range(round(per_s * for_s))]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arrivals", "leaves_s"),
    [
        pytest.param(steady(1.5, 1, 100), 5, id="1.5 times its capacity"),
        pytest.param(steady(2, 5, 40), 5, id="10 times its capacity"),
        pytest.param(steady(100, 1, 0.5), 1, id="a burst whose visitors leave before a check times out"),
        pytest.param(steady(1 / 50, 50, 150), inf, id="slow pages"),
    ],
)
def test_a_replica_that_works_stays_ready_and_live(arrivals, leaves_s):
    assert Replica(arrivals, leaves_s).verdicts(200) == (inf, inf)


def test_a_replica_without_requests_gets_no_patience():
    unready_s, hung_s = Replica([], hangs_s=10).verdicts(60)
    assert unready_s <= 10 + 2 + 3 * FAILURES_MAX and hung_s <= 10 + CHECK_S * FAILURES_MAX


@pytest.mark.slow
@pytest.mark.parametrize(
    ("timeout_ms", "patience_s"), [(0, PATIENCE_S_MIN), (1_000, PATIENCE_S_MIN), (90_000, 90), (3_600_000, PATIENCE_S_MAX)]
)
def test_a_replica_that_hangs_with_requests_fails_both_checks_after_its_patience(timeout_ms, patience_s):
    replica = Replica(steady(0.2, 0.1, 100), hangs_s=10)
    for verdict_s in replica.verdicts(patience_s + 30, silence_ms=timeout_ms):
        assert patience_s <= verdict_s - 10 <= patience_s + 2 + CHECK_S
    assert f"has passed no check for {patience_s:g} s" in replica.health.hang
    assert replica.open_checks_max <= 2 * (LATE_CHECKS_MAX + 1)


@pytest.mark.slow
def test_a_replica_that_hangs_during_an_overload_fails_both_checks():
    for verdict_s in Replica(steady(1, 3, 100), hangs_s=90).verdicts(200):
        assert 80 + PATIENCE_S_MIN <= verdict_s <= 90 + PATIENCE_S_MIN + CHECK_S


class Database:
    """An instance that records when each of its checks runs."""

    CHECKS = Checks(ready=Check("/ready"), live=Check("/live"), primary=Check("/primary"))

    def __init__(self, is_primary):
        self.times_s = {"/ready": [], "/live": [], "/primary": []}
        self.failing = set() if is_primary else {"/primary"}
        self.is_hung = False

    async def failure(self, port, check):
        self.times_s[check.target].append(now_s())
        if self.is_hung:
            await asyncio.sleep(check.timeout_s)
            return TIMEOUT
        return bad_status(503, check.target) if check.target in self.failing else None

    def after(self, change):
        """Return the checks of a calm minute, and the delays of those in the ten seconds after a change."""

        async def follow():
            health = HealthCheck(self, {"": 80}, lambda: None, True, "", is_database=True)
            health.set_may_be_promoted(not self.failing)
            loops = asyncio.gather(
                health.follow_readiness(self.CHECKS, load_with(Outcomes)),
                health.follow_liveness(self.CHECKS.live, 60, load_with(Outcomes)),
                health.follow_primary(self.CHECKS.primary),
            )
            await asyncio.sleep(CALM_PAUSE_S - now_s() % CALM_PAUSE_S + 60.5)
            changed_s = now_s()
            calm = {target: sum(each > changed_s - 60 for each in times_s) for target, times_s in self.times_s.items()}
            change(health)
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(loops, 10)
            later = {
                target: [round(at - changed_s, 1) for at in each if at >= changed_s] for target, each in self.times_s.items()
            }
            return calm, later

        with SimEnvironment(1) as env:
            return env.run(follow())


@pytest.mark.parametrize(("elected_s", "delay_s"), [(5.05, 0.2), (25.05, 1)])
def test_a_database_that_has_just_started_is_soon_seen_as_the_primary(elected_s, delay_s):
    database = Database(is_primary=False)
    database.failing.add("/ready")

    async def follow():
        health = HealthCheck(database, {"": 80}, lambda: None, False, "", is_database=True)
        loops = asyncio.gather(
            health.follow_readiness(database.CHECKS, load_with(Outcomes)), health.follow_primary(database.CHECKS.primary)
        )
        began_s = now_s()
        asyncio.get_running_loop().call_later(elected_s, database.failing.clear)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(loops, elected_s + delay_s)
        assert health.is_ready and health.is_primary
        for target in "/ready", "/primary":
            *_, before_s, last_s = (each for each in database.times_s[target] if each < began_s + elected_s)
            assert last_s - before_s == pytest.approx(delay_s, abs=0.01)

    with SimEnvironment(1) as env:
        env.run(follow())


def test_a_standby_rests_until_its_primary_is_missing():
    calm, later = Database(is_primary=False).after(lambda health: health.set_may_be_promoted(True))
    assert calm == {"/ready": 30, "/live": 10, "/primary": 10}
    assert later["/primary"][:3] == [0, 0.5, 1.5]


def test_a_primary_is_watched_by_one_check_whose_failure_starts_the_others():
    primary = Database(is_primary=True)
    calm, later = primary.after(lambda health: primary.failing.update(primary.times_s))
    assert calm == {"/ready": 10, "/live": 10, "/primary": 60}
    assert later["/primary"][0] == later["/ready"][0] == later["/live"][0] == 0.5


def test_a_failed_readiness_check_ends_the_rest_of_a_standby():
    standby = Database(is_primary=False)
    _, later = standby.after(lambda health: standby.failing.add("/ready"))
    assert later["/ready"][0] == later["/live"][0] == later["/primary"][0] == 1.5
    assert later["/live"][1] == 3.5


def test_the_liveness_check_of_a_hung_primary_begins_as_soon_as_without_a_rest():
    primary = Database(is_primary=True)
    _, later = primary.after(lambda health: setattr(primary, "is_hung", True))
    assert later["/live"][0] <= READY_PAUSE_S
