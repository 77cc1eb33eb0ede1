"""The parts of `loggos bench proxy` and `bench.proxy_cpu` that need no server."""

import pytest
from bench.proxy_cpu import add_results, check_h2load

from loggos.bench.clusters import ClusterError
from loggos.bench.proxy import parse_wrk
from loggos.bench.report import BenchReport


def test_wrks_errors_are_counted_and_a_run_without_requests_is_refused():
    output = "  900 requests in 1.00s, 1MB read\n"
    assert parse_wrk(output) == (900, 0)
    errors = "  Socket errors: connect 0, read 2, write 0, timeout 1\n  Non-2xx or 3xx responses: 40\n"
    assert parse_wrk(output + errors) == (900, 43)
    with pytest.raises(ClusterError, match="refused"):
        parse_wrk("unable to connect to 127.0.0.1:1 Connection refused")


@pytest.mark.parametrize("fault", [("h2", "http/1.1"), ("0 errored", "1 errored"), ("9 2xx", "8 2xx"), ("(900)", "(899)")])
def test_a_run_of_h2load_counts_only_if_every_response_is_right(fault):
    output = "Application protocol: h2\n9 done, 9 succeeded, 0 failed, 0 errored\nstatus codes: 9 2xx\n900B (900) data"
    check_h2load(output, 9, 100, "h2")
    with pytest.raises(ClusterError, match="did not report"):
        check_h2load(output.replace(*fault), 9, 100, "h2")


@pytest.mark.parametrize(("http1_us", "http2_us", "missed"), [(109, 320, []), (111, 320, ["HTTPS"]), (100, 301, ["HTTP/2"])])
def test_a_missed_floor_is_a_problem_and_a_missed_goal_is_not(http1_us, http2_us, missed):
    report = BenchReport("")
    others = {("https", "released"): [100], ("https", "nginx"): [10]}
    add_results(report, {("https", "loggos"): [http1_us], ("h2", "loggos"): [http2_us], **others}, "release")
    assert [problem.split()[0] for problem in report.problems] == missed
