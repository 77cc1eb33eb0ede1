"""A replicated Redis on three machines loses no write to a planned change, and only the latest to a fault."""

import time
from contextlib import ExitStack

import pytest

from tests.databases.postgres.failovers import suspended
from tests.databases.redis.failovers import FAULTS, PLANNED, running_site
from tests.databases.redis.group import needs_redis
from tests.skip_ledger import may_make_networks, may_mount

pytestmark = [pytest.mark.full, pytest.mark.process, pytest.mark.timeout(1_800), needs_redis]

SAFE_S = 5  # of lag, at which a primary rejects writes


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    if not (may_make_networks() and may_mount()):
        pytest.skip("this user may not create network namespaces")
    with running_site(tmp_path_factory.mktemp("site")) as running:
        yield running


@pytest.mark.parametrize("event", PLANNED + FAULTS)
def test_the_address_follows_the_primary(site, event):
    lost = site.fail_over(event).lost
    assert not [time_s for time_s in lost if event in PLANNED or time_s < -SAFE_S]


def test_it_shrinks_and_grows(site):
    began_s = time.monotonic()
    for replicas in 1, 3:
        site.apply(replicas)
        site.await_health(replicas)
    assert not site.outcome(began_s, site.machines).lost


def test_it_fails_over_without_the_clusters_quorum(site):
    primary = site.await_health()
    data_path = {each for number in site.machines for words in ("redis", "fleet.relay") for each in site.processes(number, words)}
    began_s = time.monotonic()
    with suspended([each for number in site.machines for each in site.processes(number)[::-1] if each not in data_path]):
        site.await_writes(*site.machines)
        with site.partition(primary):
            site.await_writes(*site.machines.keys() - {primary})
    site.await_health()
    assert all(time_s > -SAFE_S for time_s in site.outcome(began_s, site.machines).lost)


def test_it_returns_after_all_machines_have_lost_power(site):
    site.await_health()
    began_s = time.monotonic()
    with ExitStack() as stack:
        for number in site.machines:
            stack.enter_context(site.partition(number))
        for machine in site.machines.values():
            machine.cut_power()
    for machine in site.machines.values():
        machine.start("loggos node --config /etc/loggos/node.toml")
    site.machines[1].until("loggos status")
    site.await_health()
    assert all(time_s > -SAFE_S for time_s in site.outcome(began_s, site.machines).lost)
