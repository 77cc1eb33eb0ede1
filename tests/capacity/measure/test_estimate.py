"""Headroom from the history of simulated queues, and from measurements."""

from functools import partial
from math import inf

import pytest
from msgspec.structs import replace

from loggos.capacity.measure.estimate import headroom_of
from loggos.capacity.measure.estimate_steps import Step
from loggos.fleet.specs.workloads import Objective
from loggos.fleet.state.headroom import Headroom
from loggos.fleet.state.measurements import Measurement
from loggos.fleet.state.table_rows import Revision
from tests.capacity.measure.simulated_service import Service, exponential, fixed
from tests.fleet.running import service as spec_of

SPEC = spec_of("web", "serve", routes=("web.test",))
LIMITED = replace(SPEC, resources=replace(SPEC.resources, cpu_limit_milli=250))


def headroom(service, spec=SPEC, measurement=None, measured=SPEC):
    return headroom_of(Revision("web", 2, spec), service.count, service.steps(), measurement, measured)


def changed(service, **changes):
    vars(service).update(changes)
    return service


def mostly_polls(rng):
    return 30 if rng.random() < 0.5 else 0.01


def ramp(service, *rates, seconds=60):
    for rate in rates:
        service.run(seconds, rate)
    return service


SATURATED = {
    "more and more visitors": lambda s: s(fixed(0.1)).run(10, visitors=1).run(10, visitors=3).run(20, visitors=8),
    "uneven requests": lambda s: s(exponential(0.1)).run(30, visitors=1).run(30, visitors=10),
    "eight visitors from the start": lambda s: s(fixed(0.1)).run(30, visitors=8),
    "a pool of four, from the start": lambda s: s(fixed(0.2), workers=4).run(60, visitors=16),
    "an unfair lock, from the start": lambda s: s(fixed(0.1), barging=0.1).run(60, visitors=12),
    "an unfair pool, from the start": lambda s: s(fixed(0.4), workers=4, barging=0.3).run(60, visitors=12),
    "a quiet start, then a crowd": lambda s: s(fixed(0.05), workers=2).run(30, 2).run(30, visitors=30),
    "too high a rate from the start": lambda s: s(exponential(0.1)).run(60, 15),
    "a rising rate": lambda s: ramp(s(exponential(0.04), workers=2, count=2), 20, 60, 120, seconds=30),
    "visitors who give up": lambda s: s(fixed(0.1), patience_s=2).run(30, 4).run(60, 25),
    "visitors who give up, from the start": lambda s: s(fixed(0.1), patience_s=2).run(60, 25),
    "a short queue, then 503": lambda s: s(fixed(0.1), queue_max=1).run(30, 3).run(30, 25),
    "503 from the start": lambda s: s(fixed(0.1), queue_max=5).run(60, 25),
    "one core from the start": lambda s: s(exponential(0.02), cpu_share=0.98).run(30, visitors=6),
    "requests that hang": lambda s: changed(s(fixed(0.05), workers=8).run(30, 20), duration=fixed(1e6)).run(30, 20),
    "visitors who hang": lambda s: changed(s(fixed(0.1), workers=8).run(30, visitors=4), duration=fixed(1e6)).run(20, visitors=4),
    "a replica fewer": lambda s: changed(s(fixed(0.1), count=2).run(40, 14), count=1).run(40, 14),
    "a replica more": lambda s: changed(s(fixed(0.1)).run(20, 3).run(20, visitors=20), count=2).run(30, visitors=20),
    "a shared database": lambda s: s(fixed(0.005), workers=inf, count=4, shared_s=0.05).run(30, 5).run(30, visitors=12),
}
NEED_THE_QUEUE = ("too high a rate from the start", "a rising rate", "a replica more")
UNSATURATED = {
    "slow, with many visitors": lambda s: s(fixed(0.8), workers=inf).run(20, visitors=1).run(60, visitors=8),
    "slow, from the start": lambda s: s(fixed(2), workers=inf).run(120, visitors=20),
    "a crowd at fast and slow pages": lambda s: s(lambda rng: rng.choice((0.1, 1, 1, 1.1)), workers=inf).run(60, visitors=8),
    "a crowd at uneven pages": lambda s: s(lambda rng: rng.uniform(0.4, 1.6), workers=inf).run(120, visitors=12),
    "slow and uneven": lambda s: ramp(s(exponential(2), workers=inf), 1, 5, 10, seconds=200),
    "a heavy tail": lambda s: s(lambda rng: rng.lognormvariate(-1, 1.2), workers=inf).run(600, 8),
    "half busy": lambda s: ramp(s(exponential(0.1)), 1, 5, seconds=300),
    "bursts over hours": lambda s: s(exponential(0.1)).run(3_000, 6),
    "one visitor": lambda s: s(fixed(0.1)).run(60, visitors=1),
    "long polls": lambda s: s(fixed(30), workers=inf).run(120, visitors=10).run(200, visitors=50),
    "long polls among pages": lambda s: s(mostly_polls, workers=inf).run(600, 5),
    "long polls that visitors end": lambda s: s(fixed(100), workers=inf, patience_s=20).run(200, 2),
    "WebSockets after the last page": lambda s: s(fixed(0.02), tunnels=50).run(60, 10).run(60),
    "errors of the code": lambda s: ramp(s(fixed(0.2), workers=inf, failing=0.3), 5, 10, 20),
    "errors that begin": lambda s: changed(s(fixed(0.2), workers=inf).run(100, 10), failing=0.3).run(100, 10),
    "a dependency that slows down": lambda s: changed(s(fixed(0.1), workers=inf).run(100, 10), duration=fixed(1)).run(200, 10),
    "cured by replicas": lambda s: changed(s(fixed(0.1)).run(20, 3).run(30, 12), count=4).run(200, 12),
}


def simulated(scenario, seed, **common):
    return scenario(partial(Service, seed=seed, sample_s=(10, 1)[seed % 2], **common))


@pytest.mark.parametrize("name", SATURATED)
def test_a_saturated_service_is_recognised(name):
    for seed in range(4):
        assert headroom(simulated(SATURATED[name], seed)).is_saturated, seed


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in SATURATED if name not in NEED_THE_QUEUE])
def test_a_queue_inside_the_service_is_recognised_where_the_proxy_finds_no_limit(name):
    for seed in range(4):
        assert headroom(simulated(SATURATED[name], seed, has_queue=False)).is_saturated, seed


@pytest.mark.parametrize("patience_s", [inf, 1])
def test_a_service_whose_excess_is_shed_has_the_capacity_that_it_served(patience_s):
    found = headroom(Service(fixed(0.1), patience_s=patience_s).run(30, 40))
    assert found.is_saturated and 5 < found.replica_per_s < 10 and found.load_per_s > 35
    assert "waiting in the proxy" in found.evidence and "answers none" not in found.evidence


def test_a_sample_during_which_replicas_were_added_does_not_show_what_they_serve():
    alone = [Step(time_s, 10, 15, 11.7, 22, 1.6, 1.6, 0.6, 1, 0, 0, 0, 15, 13, 11.7, 20) for time_s in (0, 10)]
    grown = Step(20, 10, 18, 4, 23, 1.2, 1.6, 0.3, 6, 0, 0, 0, 15, 8, 4, 9)
    calm = Step(30, 10, 15, 0, 6, 0.35, 0.7, 0.3, 6, 0, 0, 0, 15)
    assert not headroom_of(Revision("web", 1, SPEC), 6, [*alone, grown, calm], None, None).is_saturated


def test_the_assets_of_a_page_wait_in_the_queue_without_saturating_the_service():
    service = Service(fixed(0.02))
    for _ in range(3):
        service.burst(140).run(10)
    assert not headroom(service).is_saturated


@pytest.mark.parametrize(("arrived_max", "is_saturated"), [(22, True), (100, False)])
def test_a_long_step_shows_the_capacity_only_if_it_was_overloaded_throughout(arrived_max, is_saturated):
    steps = [Step(0, 900, 20, 10, 23, 1.5, 1.6, 0.2, 1, 0, 0, 0, 20, 12, 10, 20, arrived_max)]
    assert headroom_of(Revision("web", 1, SPEC), 1, steps, None, None).is_saturated == is_saturated


@pytest.mark.parametrize("name", UNSATURATED)
def test_a_service_with_room_is_not_called_saturated(name):
    for seed in range(2):
        assert not headroom(simulated(UNSATURATED[name], seed, shows_queue=True)).is_saturated, seed


def without_start(service):
    return headroom_of(Revision("web", 1, SPEC), service.count, service.steps()[20 // service.sample_s :], None, None)


@pytest.mark.parametrize(("duration", "workers", "visitors"), [(fixed(0.1), 1, 2), (exponential(0.1), 1, 8), (fixed(0.2), 4, 6)])
def test_the_listen_queue_shows_a_saturation_whose_start_is_not_known(duration, workers, visitors):
    for seed in range(2):
        found = without_start(simulated(lambda s: s(duration, workers).run(50, visitors=visitors), seed, shows_queue=True))
        assert found.is_saturated and found.replica_per_s < workers * 10 and not found.is_lower_bound


def test_a_load_that_was_never_lighter_is_not_said_to_show_no_limit():
    found = without_start(Service(fixed(0.1), has_queue=False).run(80, visitors=8))
    assert found.is_lower_bound and "may be saturated" in found.evidence and "plan measure" in found.evidence


def steps_at(*loads):
    """Return steps of 10 s from rates and latencies. Some requests are fast at any load, as at a lock that is not fair."""
    return [Step(10 * at, 10, per_s, 0, per_s * p50_s, p50_s, 3 * p50_s, 0.1, 1, 0, 0) for at, (per_s, p50_s) in enumerate(loads)]


def test_a_stall_is_no_lighter_load():
    found = headroom_of(Revision("web", 1, SPEC), 1, steps_at((5, 1.3), (6, 1.3), *[(9.5, 1.3)] * 4), None, None)
    assert "may be saturated" in found.evidence


def test_the_rate_at_which_a_backlog_was_worked_off_has_not_held():
    found = headroom_of(Revision("web", 1, SPEC), 1, steps_at(*[(4, 0.15)] * 5, (10, 0.45), *[(4, 0.15)] * 2), None, None)
    assert found.replica_per_s < 9


@pytest.mark.parametrize(("workers", "seconds", "is_saturated"), [(1, 0.1, True), (inf, 0.1, False), (inf, 2, False)])
def test_a_saturation_outlasts_a_release_that_changes_nothing_about_it(workers, seconds, is_saturated):
    steps = Service(fixed(0.1), has_queue=False).run(60, visitors=8).steps()
    later = Service(fixed(seconds), workers, has_queue=False).run(140, visitors=8).steps()[7:]
    assert headroom_of(Revision("web", 2, SPEC, wall_ms=61_000), 1, steps + later, None, None).is_saturated == is_saturated


@pytest.mark.parametrize("sample_s", [1, 10])
def test_a_replica_that_fails_its_check_under_the_load_is_saturated(sample_s):
    steps = Service(fixed(0.1), sample_s=sample_s, patience_s=2).run(40, 20).steps()
    refused = {"abandoned": 0, "in_flight": 0, "p50_s": 1e-4, "p99_s": 1e-4, "fastest_s": 1e-4}
    steps = [one._replace(errors=one.requests, **refused) if one.time_s >= 10 else one for one in steps]
    steps = [one._replace(replicas=0) if one.time_s + sample_s > 8 else one for one in steps]
    found = headroom_of(Revision("web", 1, SPEC), 1, steps, None, None)
    assert found.is_saturated and found.replica_per_s < 10 and "may want more" in found.evidence


def test_throttling_is_named_as_the_limit():
    found = headroom(Service(fixed(0.08), cpu_share=0.25).run(30, visitors=3), LIMITED)
    assert (found.is_saturated, found.limit_words) == (True, "its `cpu_limit`")


ADVISED = {  # how the service works, the latency of its objective, and the rates that it has seen
    "one worker": ({"duration": fixed(0.1)}, 1.0, (2, 6, 13)),
    "a tight objective": ({"duration": exponential(0.05)}, 0.5, (4, 10, 26)),
    "a pool": ({"duration": exponential(0.2), "workers": 4}, 2.0, (5, 12, 26)),
    "CPU, never saturated": ({"duration": fixed(0.02), "cpu_share": 0.95}, 0.2, (5, 15, 30)),
    "a knee, never saturated": ({"duration": exponential(0.05)}, 1.0, (2, 2, 14, 14)),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", ADVISED)
def test_the_advised_replicas_hold_the_objective_and_half_as_many_do_not(name):
    options, latency_s, rates = ADVISED[name]
    found = headroom(ramp(Service(**options), *rates), replace(SPEC, objective=Objective(latency_ms=round(1000 * latency_s))))
    assert (found.basis, found.is_lower_bound) == ("estimated", False)
    load = 3 * rates[-1]
    count = found.replicas_for(load)
    tried = [Service(**options, count=each, objective_s=latency_s).run(100, load).outcomes for each in (count, count // 2)]
    assert [sum(outcomes) >= 0.99 * len(outcomes) for outcomes in tried] == [True, False]


def test_a_load_that_showed_no_limit_gives_a_lower_bound_and_no_load_gives_nothing():
    found = headroom(Service(fixed(0.05), workers=8).run(120, 2))
    assert found.is_lower_bound and 10 < found.replica_per_s < 20 and found.summary().startswith("at least")
    idle = headroom(Service(fixed(0.05)).run(120))
    assert (idle.basis, idle.replicas_for(10), idle.summary()) == ("unknown", None, "unknown") and "plan measure" in idle.evidence


@pytest.mark.parametrize(("minutes", "load_per_s"), [(60, 100), (120, 100), (15, 40)])
def test_the_load_is_at_least_that_of_the_busiest_hour(minutes, load_per_s):
    rates = {time_s: 100 if 0 <= time_s % 86_400 - 45_000 < 60 * minutes else 20 for time_s in range(0, 3 * 86_400, 900)}
    steps = [Step(time_s, 900, per_s, 0, 0.02 * per_s, 0.02, 0.04, 0.01, 3, 0, 0) for time_s, per_s in rates.items()]
    assert headroom_of(Revision("web", 1, SPEC), 3, steps, None, None).load_per_s == load_per_s


def test_a_service_that_was_scaled_up_for_its_peak_and_down_again_is_not_saturated():
    service = changed(Service(fixed(0.1)).run(20, 3).run(30, 12), count=5).run(300, 25)
    found = headroom(changed(service, count=1).run(300, 2))
    assert not found.is_saturated and found.replicas_for(found.load_per_s) > 2


def test_no_count_is_advised_beyond_what_more_replicas_did_not_raise():
    service = Service(fixed(0.005), workers=inf, shared_s=0.05).run(30, 5).run(30, visitors=12)
    found = headroom(changed(service, count=3).run(30, visitors=12))
    assert found.shared_per_s == pytest.approx(20, rel=0.05) and found.replicas_for(40) is None


def test_the_history_of_other_code_tells_the_load_but_not_the_capacity():
    steps = Service(fixed(0.1)).run(60, visitors=8).steps()
    found = headroom_of(Revision("web", 2, SPEC, wall_ms=61_000), 1, steps, None, None)
    assert (found.basis, found.is_saturated, round(found.load_per_s)) == ("unknown", False, 10)


def test_a_measurement_is_used_until_the_history_contradicts_it():
    stored = Measurement("web", 1, 0, True, 40_000)
    quiet = Service(fixed(0.1), workers=5).run(60, 5)
    found = headroom(quiet, measurement=stored)
    assert (found.basis, found.replica_per_s, found.is_outdated) == ("measured", 40, False)
    assert not headroom(quiet, replace(SPEC, count=3), stored).is_outdated
    for other in (replace(SPEC, command=("other",)), LIMITED):
        outdated = headroom(quiet, other, stored)
        assert outdated.is_outdated and "revision 1" in outdated.evidence and "earlier revision" in outdated.summary()
    slower = headroom(Service(fixed(0.1)).run(60, visitors=8), measurement=stored)
    faster = headroom(Service(fixed(0.1), workers=50).run(60, 100), measurement=stored)
    assert slower.is_saturated and slower.replica_per_s < 10 and faster.replica_per_s > 90
    assert all(one.basis == "estimated" and "is not used" in one.evidence for one in (slower, faster))


def test_a_total_load_is_tried_only_once_it_was_served_for_a_while():
    stored = Measurement("web", 1, 0, True, 15_000)
    usual = Service(fixed(0.05), count=8).run(60, 15)
    found = headroom(usual, measurement=stored)
    assert found.capacity_per_s >= 120 and found.tried_per_s < 20 and "tried up to" in found.summary()
    assert headroom(usual.run(10, 60).run(30, 15), measurement=stored).tried_per_s < 40, "a burst proves little"
    assert 55 < headroom(usual.run(60, 60), measurement=stored).tried_per_s < 70


def test_a_load_that_missed_the_objective_was_not_held():
    assert headroom(Service(fixed(0.1)).run(60, 3).run(60, 30)).held_per_s < 10


def test_a_measured_lower_bound_does_not_replace_a_higher_estimate():
    stored = Measurement("web", 1, 0, True, 18_000, is_lower_bound=True)
    found = headroom(Service(fixed(0.01), cpu_share=0.95).run(60, 5), measurement=stored)
    assert found.basis == "estimated" and found.replica_per_s > 50


def test_replicas_add_nothing_if_one_alone_saturates_what_they_share():
    stored = Measurement("web", 1, 0, False, 33_000, limit="shared", shared="db", shared_milli=48_000)
    found = headroom(Service(fixed(0.02), count=2).run(60, 5), measurement=stored)
    assert (found.capacity_per_s, found.replicas_for(45), found.limit_words) == (33, None, "db")


def test_replicas_share_their_reserve_and_keep_a_tenth_to_spare():
    alone = Headroom(service="web", basis="measured", replicas=1, replica_per_s=10)
    assert [alone.replicas_for(load) for load in (0, 9, 10, 90)] == [1, 1, 2, 10]
    assert replace(alone, reserve_per_s=10).replicas_for(90) == 7
    assert [replace(alone, shared_per_s=30).replicas_for(load) for load in (30, 31)] == [3, None]
