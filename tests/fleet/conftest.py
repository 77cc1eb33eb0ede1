"""The cluster that the fleet's end-to-end tests share."""

from collections.abc import Iterator

import pytest

from tests.fleet.running import RunningFleet, running_fleet


@pytest.fixture(scope="session")
def fleet() -> Iterator[RunningFleet]:
    """Three real nodes with streams, files, agents and runners. A test uses names of its own, and stops its services."""
    with running_fleet(3) as running:
        yield running
