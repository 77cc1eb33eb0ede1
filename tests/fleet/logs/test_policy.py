"""Which of a release's workloads decide for how long its logs are kept."""

import pytest
from msgspec.structs import replace

from loggos.fleet.logs.policy import DEFAULT_RETENTION, retention_of
from loggos.fleet.removal.losses import losses
from loggos.fleet.rules.validation import spec_problem
from loggos.fleet.specs.bounds import RELEASES_KEPT
from loggos.fleet.specs.workloads import LogRetention
from loggos.fleet.state.applications import ChangeSecrets, Deploy, RevertApplication
from tests.fleet.machine.world import batch
from tests.fleet.removal.test_rules import DATABASE, SETTLE, WEB, shop


@pytest.mark.parametrize("fields", [{"logs": LogRetention(keep_ms=-5)}, {"logs": LogRetention(size_mib=1 << 62)}, {"surge": -1}])
def test_the_cluster_rejects_a_number_that_no_fleet_file_can_have(fields):
    assert "must be between" in spec_problem(replace(WEB, **fields))


@pytest.mark.slow
def test_a_temporary_task_that_a_deployer_may_add_shortens_no_retention():
    world = shop(WEB)
    brief = batch("shop.a", application="shop", is_temporary=True, logs=LogRetention(keep_ms=3_600_000))
    assert not list(losses(world.machine, brief))
    world.do(Deploy((brief, WEB)))
    assert retention_of(world.machine, "shop") == DEFAULT_RETENTION


@pytest.mark.slow
def test_a_release_of_only_a_database_shortens_no_retention():
    month = LogRetention(keep_ms=30 * 86_400_000, size_mib=2_048)
    world = shop(DATABASE, nodes=3)
    for command in Deploy((DATABASE, replace(WEB, logs=month))), RevertApplication("shop", 1), Deploy((DATABASE,)):
        world.do(command)
        world.run(SETTLE)
    assert not list(losses(world.machine, DATABASE)) and retention_of(world.machine, "shop") == month


@pytest.mark.slow
@pytest.mark.parametrize("logs", [None, LogRetention(keep_ms=30 * 86_400_000, size_mib=64)])
def test_the_setting_that_was_applied_last_outlasts_its_release(logs):
    brief = replace(WEB, logs=LogRetention(3_600_000, 8))
    world = shop(brief)
    for command in Deploy((replace(WEB, logs=logs),)), RevertApplication("shop", 1):
        world.do(command)
        world.run(SETTLE)
    for number in range(RELEASES_KEPT + 1):
        world.do(ChangeSecrets("shop", (("shop.KEY", b"value %d" % number),)))
    world.run(SETTLE)
    assert retention_of(world.machine, "shop") == (logs or DEFAULT_RETENTION)
    world.do(Deploy((brief,)))  # which makes no release, since that is what runs
    assert retention_of(world.machine, "shop") == brief.logs
