import pytest

from tests.fleet.cli.kit import Commands


@pytest.fixture
def loggos(fleet, capsys, tmp_path) -> Commands:
    return Commands(fleet, capsys, tmp_path)
