"""An idle site with PostgreSQL and Redis wakes and starts no more than docs/decisions/idle.md accounts for.

A slow machine does not make timers fire more often. The limits are half above the usual counts, so that one further poll of
a few times a second exceeds them.
"""

import sys

import pytest

from loggos.bench.local_site import ALL, SHOP, STARTS, WAKE_UPS, local_site
from tests.databases.postgres.kit import needs_postgres
from tests.databases.redis.group import needs_redis
from tests.reserved_ports import reserved_base
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.timeout(1_200), needs_postgres, needs_redis]

WATCH_S = 30
LIMITS = {  # of three nodes together
    (WAKE_UPS, "control"): 290,
    (WAKE_UPS, "data"): 100,
    (WAKE_UPS, "agent"): 125,
    (WAKE_UPS, "monitor"): 8,
    (WAKE_UPS, "runner"): 16,
    (WAKE_UPS, "shim"): 16,
    (WAKE_UPS, "relay"): 26,
    (WAKE_UPS, "proxy"): 20,
    (WAKE_UPS, "Patroni"): 330,
    (WAKE_UPS, "PostgreSQL launcher"): 40,
    (WAKE_UPS, "Redis launcher"): 85,
    (STARTS, ALL): 20,
}


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
def test_a_site_comes_to_rest_after_its_first_backup(tmp_path):
    def is_at_rest():
        use = site.watch(WATCH_S)
        assert {role for _, role in use} == {role for _, role in LIMITS}
        excess = {key: round(use[key]) for key, limit in LIMITS.items() if use[key] > limit}
        print("above the limits:", excess)
        return not excess

    with local_site(tmp_path, base=reserved_base(3)) as site:
        site.apply("shop", SHOP)
        wait_for(lambda: "monitor" in site.roles().values(), "the monitor, which starts with its first check", deadline_s=300)
        wait_for(is_at_rest, "a site at rest", deadline_s=300)
