"""`loggos plan measure` with a real agent, shim and spare. bench/capacity checks its accuracy."""

import json
import signal
import subprocess
import sys

import pytest

from tests.fleet.running import running_fleet
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.slow]

SERVER = """
import http.server, os, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.05)
        is_known = self.headers["Host"] == "web.test" and os.environ["LOGGOS_WORKLOAD"] == "web"
        print("x" * 4000)  # more than a pipe holds, unless the output is read
        self.send_response({"/": 200, "/account": 302}.get(self.path, 404) if is_known else 400)
        self.send_header("Location", "/login?next=/account")
        self.send_header("Content-Length", "100000")
        self.end_headers()
        self.wfile.write(bytes(100000))
http.server.HTTPServer.request_queue_size = 128
http.server.HTTPServer((os.environ["LOGGOS_HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"""
FLEET_FILE = """
[service.web]
command = "python web.py"
ready = "/"
route = "web.test"
healthy_after = 0
objective = { availability = 0.9, latency = "3s" }
"""


def test_a_service_without_visitors_is_measured_with_a_spare_that_then_goes(tmp_path):
    def measure(*words):
        done = fleet.cli("plan", "measure", "web", *words, check=False)
        wait_for(lambda: {each["name"] for each in fleet.call("fleet.list")["workloads"]} == {"web", "proxy"}, "no spare", 120)
        return done

    (tmp_path / "web.py").write_text(SERVER)
    (tmp_path / "fleet.toml").write_text(FLEET_FILE)
    with running_fleet(1) as fleet:
        fleet.command_s = 300
        fleet.cli("fleet", "apply", cwd=tmp_path)
        assert "as in `--path /`" in measure().stderr
        assert "GET /typo returned 404" in measure("--path", "/", "--path", "/typo").stderr
        assert "login" in measure("--path", "/account").stderr
        command = [sys.executable, "-m", "loggos", "plan", "measure", "web", "--path", "/"]
        with subprocess.Popen(
            command, env=fleet.environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as running:
            assert any("Sending it GET /" in line for line in running.stdout)
            running.send_signal(signal.SIGINT)
            assert "stopped the measurement" in running.communicate()[1]
        assert fleet.call("plan.inputs")["measurements"] == []

        for duration in "60s", "120s", "120s":  # a stall of the machine ends a measurement, which then says so
            if "has no result" not in (done := measure("--path", "/", "--duration", duration, "--json")).stderr:
                break
        assert done.returncode == 0, done.stderr
        result = json.loads(done.stdout)
        assert 0 < result["requests_per_s"] < 30 and not result["is_live"] and result["revision"] == 1
        assert fleet.call("plan.inputs")["measurements"][0]["paths"] == ["/"]
        assert fleet.call("service.headroom", name="web")["basis"] == "measured"
