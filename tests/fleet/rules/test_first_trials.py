"""The length of the trial in an application's first release."""

import pytest
from msgspec.structs import replace

from loggos.fleet.api.diagnosis import diagnose
from loggos.fleet.api.workload_rows import rows_of
from loggos.fleet.rules.trials import NO_TRIAL_MS, trial_ms
from loggos.fleet.state.applications import Deploy, ReleaseState
from tests.fleet.controller.test_trials import crash
from tests.fleet.machine.world import TIMING, World, batch, service

WEB = service("shop.web", count=2, ready="/health")
WORKER = service("shop.worker")


def deploy(world, *specs):
    world.do(Deploy(tuple(replace(spec, application="shop") for spec in specs)))
    world.run(5)


def on_trial(*specs):
    world = World()
    world.ends_trials = False
    deploy(world, *specs)
    return world


def trials_ms(world):
    return {trial_ms(world.machine, task) for task in world.open("shop.web") if task.is_on_trial}


@pytest.mark.parametrize(
    ("specs", "expected_ms"),
    [
        ([WEB, batch("shop.release")], 2_000),
        ([replace(WEB, ready="tcp", routes=("shop.test",))], 2_000),
        ([WEB, replace(WORKER, timing=replace(TIMING, healthy_ms=NO_TRIAL_MS))], 2_000),
        ([replace(WEB, ready="tcp", routes=("tcp:5000",))], 10_000),
        ([WEB, WORKER], 10_000),
        ([replace(WEB, timing=replace(TIMING, healthy_ms=10_000))], 10_000),
    ],
)
def test_it_is_short_only_if_every_service_has_answered_a_request_and_none_sets_it(specs, expected_ms):
    world = on_trial(*specs)
    assert trials_ms(world) == {expected_ms}
    findings = diagnose(rows_of(world.machine, world.workload("shop.web")), world.now_ms)
    assert any(f"healthy for {expected_ms // 1000} s" in each.what for each in findings)


def test_a_crash_during_the_short_trial_fails_the_release_and_restores_the_full_trial():
    world = on_trial(WEB)
    crash(world, world.open("shop.web")[0])
    world.run(5)
    assert world.machine.releases["shop", 1].state is ReleaseState.FAILED
    assert trials_ms(world) == {10_000}


def test_an_update_has_the_full_trial():
    world = World()
    deploy(world, WEB)
    world.ends_trials = False
    deploy(world, replace(WEB, command=("serve", "2")))
    assert trials_ms(world) == {10_000}
