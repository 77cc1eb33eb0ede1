"""The known seeds find the planted bugs that leave missing or wrong replicas on the disks."""

import pytest

from tests.files.simulation.broken import SEEDS, SEEN_ON_DISKS
from tests.files.simulation.run import Run
from tests.sim.services.verdicts import assert_service_found


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("service", SEEN_ON_DISKS)
def test_planted_bugs_are_found(service):
    assert_service_found(Run, service, SEEDS, service.RULES)
