"""A real cluster destroys a preview at its time, without any further call."""

import pytest

from loggos.fleet.state.applications import Environment
from tests.fleet.running import running_fleet, service
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_a_preview_expires_and_one_with_time_left_stays():
    with running_fleet(1) as fleet:
        for branch, lifetime_ms in ("lasting", 3_600_000), ("brief", 5_000):
            name = f"shop-preview-{branch}"
            spec = service(f"{name}.web", "sleep", "600", application=name, timing={"healthy_ms": 1})
            fleet.call(
                "fleet.apply", specs=[spec], environment=Environment("shop", "preview", branch, "shop-preview", lifetime_ms)
            )
        names = lambda: [each["name"] for each in fleet.call("app.list")["applications"]]
        wait_for(lambda: names() == ["shop-preview-lasting"], "the expiry")
        wait_for(lambda: not fleet.call("app.inventory", name="shop-preview-brief.")["is_busy"], "the end of its destruction")
