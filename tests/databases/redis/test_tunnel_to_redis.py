"""`loggos db tunnel` before a Redis."""

import shutil
import subprocess

import pytest

from tests.databases.postgres.kit import apply
from tests.databases.postgres.test_administrator import tunnel
from tests.fleet.running import running_fleet


@pytest.mark.process
@pytest.mark.skipif(not shutil.which("redis-cli"), reason="Redis is not installed")
def test_the_url_of_a_tunnel_signs_in_to_redis(tmp_path):
    with running_fleet(1, secure=True) as fleet:
        apply(fleet, tmp_path, "[redis.cache]")
        with tunnel(fleet, name="cache") as (url, _):
            command = ["redis-cli", "--no-auth-warning", "-u", url, "ping"]
            assert subprocess.check_output(command, text=True, timeout=120).strip() == "PONG"
