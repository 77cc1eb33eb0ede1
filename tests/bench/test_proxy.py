"""The parts of `loggos bench proxy` that need no server."""

import pytest

from loggos.bench.clusters import ClusterError
from loggos.bench.proxy import parse_wrk


def test_wrks_errors_are_counted_and_a_run_without_requests_is_refused():
    output = "  900 requests in 1.00s, 1MB read\n"
    assert parse_wrk(output) == (900, 0)
    errors = "  Socket errors: connect 0, read 2, write 0, timeout 1\n  Non-2xx or 3xx responses: 40\n"
    assert parse_wrk(output + errors) == (900, 43)
    with pytest.raises(ClusterError, match="refused"):
        parse_wrk("unable to connect to 127.0.0.1:1 Connection refused")
