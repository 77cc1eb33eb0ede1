"""The known seeds find the planted bugs that give clients wrong responses."""

import pytest

from tests.files.simulation.broken import SEEDS, SEEN_BY_CLIENTS
from tests.files.simulation.run import Run
from tests.sim.services.verdicts import assert_service_found


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("service", SEEN_BY_CLIENTS)
def test_planted_bugs_are_found(service):
    assert_service_found(Run, service, SEEDS, service.RULES)
