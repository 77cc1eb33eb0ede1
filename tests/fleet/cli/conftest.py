import pytest

from tests.fleet.cli.kit import Commands


@pytest.fixture
def loggos(fleet, capfd, tmp_path) -> Commands:
    return Commands(fleet, capfd, tmp_path)
