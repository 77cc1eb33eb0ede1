"""S3 under all faults, and the planted bugs that the same seeds must find."""

import pytest

from loggos.base.engine_names import ENGINE_NAMES
from tests.files.objects.broken import PLANTED
from tests.files.objects.run import S3Run
from tests.scale import SCALE
from tests.sim.services.verdicts import assert_service_found, complaints


@pytest.mark.slow
@pytest.mark.parametrize("consensus", ENGINE_NAMES)
def test_one_seed(consensus):
    assert complaints(S3Run, [0], consensus) == []


@pytest.mark.full
@pytest.mark.parametrize("first", range(1, 4 * SCALE, 4))
@pytest.mark.parametrize("consensus", ENGINE_NAMES)
def test_many_seeds(first, consensus):
    assert complaints(S3Run, range(first, first + 4), consensus) == []


@pytest.mark.slow
@pytest.mark.parametrize("service", PLANTED)
def test_planted_bugs_are_found(service):
    assert_service_found(S3Run, service, range(20), service.RULES)
