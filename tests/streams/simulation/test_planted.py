"""The known seeds find the bugs that are planted in brokers."""

from __future__ import annotations

import pytest

from tests.sim.services.verdicts import assert_service_found
from tests.streams.simulation.broken import BUGS, Bug

HUNT = 8  # seeds within which a planted bug must be found


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.service.__name__)
def test_broken_brokers_are_found(bug: Bug) -> None:
    assert_service_found(bug.kind, bug.service, range(HUNT), bug.rules)
