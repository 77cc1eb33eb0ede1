"""Loggos and MinIO give the same replies to random sequences of S3 requests, except for the differences in allowed.py.

workload.py draws a seed's requests, servers.py sends them, messages.py parses the replies, and comparison.py compares them.
"""

import os
import re
from dataclasses import replace

import pytest

from tests.interop.minio.allowed import ALLOWED
from tests.interop.minio.comparison import Comparison, RepliesDiffer
from tests.interop.minio.servers import MINIO, Server, loggos_server, minio_server
from tests.interop.minio.workload import Workload
from tests.scale import SCALE

pytestmark = [pytest.mark.process, pytest.mark.interop, pytest.mark.skipif(not MINIO, reason="MinIO is not installed")]
SEEDS = (0, 1, 2)  # Together they need every allowed difference.
FIRST, LAST = map(int, os.environ.get("LOGGOS_MINIO_SEEDS", f"100..{99 + 10 * SCALE}").split(".."))


@pytest.fixture(scope="module")
def loggos():
    with loggos_server() as server:
        yield server


@pytest.fixture(scope="module")
def minio(tmp_path_factory):
    with minio_server(tmp_path_factory.mktemp("minio")) as server:
        yield server


def compare(loggos, minio, seed, name):
    """Run a seed, and return the allowed differences that it needed."""
    comparison = Comparison(loggos, minio, ALLOWED, seed)
    Workload(comparison, f"{name}-{seed}").run()
    print(f"Seed {seed} compared {len(comparison.history)} requests.")
    return comparison.used


def test_the_replies_differ_in_exactly_the_allowed_ways(loggos, minio):
    used = {entry for seed in SEEDS for entry in compare(loggos, minio, seed, "gate")}
    unused = [entry.reason for entry in ALLOWED if entry not in used]
    assert not unused, "No request needed these entries of allowed.py: delete them, or add a seed that needs them"


@pytest.mark.full
@pytest.mark.parametrize("seed", range(FIRST, LAST + 1))
def test_more_seeds(loggos, minio, seed):
    compare(loggos, minio, seed, "seed")


class Ignoring(Server):
    """A planted bug: the server replies as if requests lacked one header or parameter."""

    def __init__(self, server, name):
        super().__init__(server.connection, server.key, server.secret)
        self.name = name

    def sign(self, request, host):
        headers = {name: value for name, value in request.headers.items() if name != self.name}
        query = {name: value for name, value in request.query.items() if name != self.name}
        return super().sign(replace(request, headers=headers, query=query), host)


@pytest.mark.parametrize(
    ("ignored", "field"), [("range", "status"), ("x-amz-meta-colour", "x-amz-meta-colour"), ("delimiter", "Common|Delimiter")]
)
def test_a_wrong_reply_fails_with_the_seed_and_the_requests(loggos, minio, ignored, field):
    with pytest.raises(RepliesDiffer, match=f"^({field})") as failure:
        compare(Ignoring(loggos, ignored), minio, SEEDS[0], ignored)
    assert re.search(f"seed {SEEDS[0]}:\n +0 CreateBucket .*{ignored}[:=].*Replay: ", str(failure.value), re.DOTALL)
