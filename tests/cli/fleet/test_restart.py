"""`loggos fleet restart` on a real cluster."""

from concurrent.futures import ThreadPoolExecutor, wait
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from tests.fleet.running import running_fleet

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_an_application_restarts_without_a_release_and_keeps_its_replicas_if_that_fails(fleet, loggos, tmp_path):
    def replicas():
        return {task["id"] for task in fleet.tasks("again.web", "ready")}

    loggos.apply(f"""
        [application]
        name = "again"
        release = "echo ran >> {tmp_path}/releases"
        [service.web]
        command = "test ! -e {tmp_path}/broken && python -m http.server --bind $LOGGOS_HOST $PORT"
        ready = "tcp"
        replicas = 2
        healthy_after = "100ms"
    """)
    first = replicas()
    assert "again.web: restarting 2 replicas" in loggos("fleet", "restart", "again").out
    second = replicas()
    assert len(second - first) == 2 and (tmp_path / "releases").read_text() == "ran\n"
    (tmp_path / "broken").touch()
    assert "cannot start a replica" in loggos("fleet", "restart", "again.web", code=1).err
    assert replicas() == second
    assert "is a task" in loggos("fleet", "restart", "again.release", code=None).err
    loggos("fleet", "stop", "again")
    assert "no running service" in loggos("fleet", "restart", "again", code=None).err


@pytest.mark.full
def test_no_request_fails_while_the_only_replica_restarts(tmp_path):
    (tmp_path / "site_.py").write_text("def app(_, start):\n    start('200 OK', [])\n    return [b'ok']")
    (tmp_path / "fleet.toml").write_text(
        '[service.web]\ncommand = "python -m gunicorn -b $LOGGOS_HOST:$PORT site_:app"\nready = "/"\nroute = "web.test"'
    )
    with running_fleet(1) as fleet, ThreadPoolExecutor(1) as thread:
        fleet.cli("fleet", "apply", cwd=tmp_path)
        [old] = fleet.ready("web")
        restart = thread.submit(fleet.cli, "fleet", "restart", "web")
        opener = build_opener(ProxyHandler({}))
        while wait([restart], 0.02).not_done:
            with opener.open(Request(fleet.proxies[0], headers={"Host": "web.test"}), timeout=60) as response:
                assert response.read() == b"ok"
        restart.result()
        assert fleet.ready("web")[0]["id"] != old["id"]
