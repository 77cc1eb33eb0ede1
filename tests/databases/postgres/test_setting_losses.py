"""Which changes of PostgreSQL's settings need the right submit."""

import pytest

from loggos.fleet.managed.postgres.service import POSTGRES
from loggos.fleet.specs.workloads import Postgres
from tests.fleet.machine.world import service


def loss(before, after):
    return POSTGRES.loss(*(service("shop.db", postgres=Postgres(settings=tuple(each.items()))) for each in (before, after)))


@pytest.mark.parametrize("timeout", ["0", "0s", "0min", "0.4", "400ms", "0x0", "00", "46", "1min", "1 h", "1e5"])
def test_a_longer_archive_timeout_is_a_loss(timeout):
    assert "archive_timeout of shop.db" in loss({}, {"archive_timeout": timeout})


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"archive_timeout": "5s"}, {}),
        ({"wal_level": "logical"}, {}),
        ({"max_slot_wal_keep_size": "-1"}, {}),
        ({}, {"max_slot_wal_keep_size": "1MB"}),
        ({}, {"zero_damaged_pages": "on"}),
        ({"ignore_checksum_failure": "off"}, {"ignore_checksum_failure": "yes"}),
    ],
)
def test_a_setting_that_puts_data_at_risk_is_a_loss(before, after):
    (name,) = before | after
    assert f"{name} of shop.db" in loss(before, after)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({}, {"archive_timeout": "45s", "work_mem": "8MB", "wal_level": "logical", "zero_damaged_pages": "off"}),
        ({"archive_timeout": "0"}, {"archive_timeout": "0", "work_mem": "8MB"}),
        ({"archive_timeout": "1h"}, {"archive_timeout": "5min"}),
        ({"archive_timeout": "0", "zero_damaged_pages": "on"}, {}),
    ],
)
def test_tuning_and_safer_values_are_no_loss(before, after):
    assert loss(before, after) == ""
