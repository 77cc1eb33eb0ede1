import pytest

from tests.docs.procedures.deployment import open_site
from tests.guest.bare.site import containers  # noqa: F401


@pytest.fixture
def site(tmp_path):
    with open_site(tmp_path) as opened:
        yield opened
