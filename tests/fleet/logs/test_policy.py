"""Which of a release's workloads decide for how long its logs are kept."""

from loggos.fleet.applications import Deploy
from loggos.fleet.logs.policy import DEFAULT_RETENTION, retention_of
from loggos.fleet.removal.losses import losses
from loggos.fleet.workloads import LogRetention
from tests.fleet.machine.world import batch
from tests.fleet.removal.test_rules import WEB, shop


def test_a_temporary_task_that_a_deployer_may_add_shortens_no_retention():
    world = shop(WEB)
    brief = batch("shop.a", application="shop", is_temporary=True, logs=LogRetention(keep_ms=3_600_000))
    assert not list(losses(world.machine, brief))
    world.do(Deploy((brief, WEB)))
    assert retention_of(world.machine, "shop") == DEFAULT_RETENTION
