"""Every test of this folder runs once per environment."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from loggos.sim.environment.hosts import SimEnvironment
from tests.base.interfaces.platforms import KINDS, HostPlatform, Platform, SimPlatform


@pytest.fixture(params=KINDS)
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Platform]:
    if request.param == "sim":
        with SimEnvironment(7) as env:
            yield SimPlatform(env)
    else:
        yield HostPlatform(tmp_path / "data", "uvloop" in request.param, "separate" not in request.param)
