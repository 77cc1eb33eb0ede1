"""Headroom and `autoscale` by the objective, with a real proxy and real replicas."""

import json

import pytest

from tests.fleet.history.test_end_to_end import requests_in_flight, scalings
from tests.fleet.running import running_fleet
from tests.operations.problems.test_cluster import get
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.slow]

ONE_WORKER = """
import http.server, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.25)
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()
http.server.HTTPServer.request_queue_size = 128
http.server.HTTPServer((os.environ["LOGGOS_HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"""
FLEET_FILE = """
[service.web]
command = "python web.py"
ready = "tcp"
route = "web.test"
healthy_after = 0
objective = { latency = "2s" }
autoscale = { objective = true, max = 2 }
"""


def test_a_saturated_service_is_recognised_and_scaled_by_its_objective(tmp_path):
    (tmp_path / "web.py").write_text(ONE_WORKER)
    (tmp_path / "fleet.toml").write_text(FLEET_FILE)
    with running_fleet(1) as fleet:
        fleet.cli("fleet", "apply", cwd=tmp_path)
        assert json.loads(fleet.cli("fleet", "show", "web", "--json").stdout)["headroom"]["basis"] == "unknown"
        with requests_in_flight(fleet.proxies[0], "web.test", 1):
            wait_for(lambda: fleet.call("service.headroom", name="web")["basis"] == "estimated", "an estimate")
        with requests_in_flight(fleet.proxies[0], "web.test", 24):
            wait_for(lambda: scalings(fleet, "web"), "another replica")
            fleet.ready("web", 2)
            wait_for(lambda: fleet.call("service.headroom", name="web")["is_saturated"], "the saturation")
            wait_for(lambda: "cannot help" in fleet.cli("fleet", "why", "web", check=False).stdout, "the limit")
            assert 'loggos_fleet_requests_delayed_total{workload="web"}' in get(fleet, "/metrics")
            assert fleet.call("objectives.standing", names=["web"])["services"][0]["last_5m"]["delayed"] > 0
            shown = fleet.cli("fleet", "show", "web").stdout
        assert "aiming at its objective" in shown and "signal objective" in " ".join(shown.split()) and "headroom" in shown
