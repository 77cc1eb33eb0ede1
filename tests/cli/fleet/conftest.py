import pytest

from tests.cli.fleet.kit import Commands
from tests.fleet.conftest import fleet

__all__ = ["fleet"]


@pytest.fixture
def loggos(fleet, capsys, tmp_path) -> Commands:
    return Commands(fleet, capsys, tmp_path)
