"""The location under which a cluster lists a schedule and its backups."""

import pytest

from loggos.backups.repository.repository import Repository
from loggos.backups.scheduled.client import location_of


def test_a_schedule_has_the_location_of_its_repository():
    url = "memory://bucket/team@example.com/"
    assert location_of(url) == Repository(url).location == "memory://bucket/team@example.com"


@pytest.mark.parametrize("password", ["SECRET", "SECRET/x", "x@y/SECRET?z"])
def test_a_location_has_no_password(password):
    assert location_of(f"sftp://me:{password}@example.com/backups") == "sftp://example.com/backups"
