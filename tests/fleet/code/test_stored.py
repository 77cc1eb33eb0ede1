"""Real clusters start every task of a release from one stored build and environment."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path

import psutil
import pytest

from tests.backups.test_restored_fleet import PASSPHRASE, running
from tests.cli.kit import loggos
from tests.fleet.code.machines import serving
from tests.fleet.code.projects import write_files, write_wheel
from tests.fleet.runner.harness import managed_runner, may_change_users
from tests.fleet.runner.test_accounts import CAPABILITIES, NODE, reachable
from tests.fleet.running import RunningFleet
from tests.keys.nodes import http, running_node
from tests.reserved_ports import free_ports
from tests.waiting import wait_for

pytestmark = [pytest.mark.process, pytest.mark.slow]

FILE = """
[application]
name = "shop"
build = "sh build.sh"
{keys}
[defaults]
cpu = 0.01
env = {{ EFFECTS = "{effects}" }}
[service.web]
command = 'echo $(cat built) $(tiny) > $EFFECTS/task-$LOGGOS_TASK; exec sleep 600'
healthy_after = 0
[service.worker]
command = 'echo $(cat built) $(tiny) > $EFFECTS/task-$LOGGOS_TASK; exec sleep 600'
healthy_after = 0
{worker}
"""
BUILD = """
echo $LOGGOS_TASK $PPID >> $EFFECTS/builds
while [ -e $EFFECTS/hold ]; do sleep 0.1; done
mkdir -p $XDG_CACHE_HOME && touch $XDG_CACHE_HOME/kept
echo "building for $API_URL"
test ! -e broken || { echo no such template; exit 3; }
echo "$LOGGOS_TASK-$API_URL" > built
"""


class Shop:
    keys = worker = ""  # further ones of the application and of that service

    def __init__(self, fleet: RunningFleet, root: Path) -> None:
        self.fleet, self.folder, self.effects = fleet, root / "shop", root / "effects"
        self.effects.mkdir(exist_ok=True)

    def apply(self, *words: str, code: int = 0, **files: str) -> str:
        file = FILE.format(effects=self.effects, keys=self.keys, worker=self.worker)
        write_files(self.folder, {"fleet.toml": file, "build.sh": BUILD, **files})
        done = self.fleet.cli("fleet", "apply", *words, cwd=self.folder, check=False)
        print(done.stdout + done.stderr)
        assert done.returncode == code
        return done.stdout + done.stderr

    def set_secret(self, name: str, value: str) -> str:
        return self.fleet.cli("secret", "set", name, "--app", "shop", input=value).stdout

    def builds(self) -> list[list[str]]:
        path = self.effects / "builds"
        return [line.split() for line in path.read_text().splitlines()] if path.exists() else []

    def served(self, replicas: int = 1) -> str:
        """Return what all replicas have found in their folder and their environment."""
        paths = [self.effects / f"task-{task['id']}" for task in self.fleet.ready("shop.web", replicas)]
        paths += [self.effects / f"task-{task['id']}" for task in self.fleet.ready("shop.worker")]
        wait_for(lambda: all(path.exists() and path.read_text() for path in paths), "the replicas' first lines")
        (seen,) = {path.read_text().strip() for path in paths}
        return seen

    def releases(self) -> list[dict]:
        return json.loads(self.fleet.cli("fleet", "releases", "shop", "--json").stdout)["releases"]


def test_other_nodes_a_revert_and_a_restore_need_neither_a_build_nor_the_index(tmp_path: Path) -> None:
    url = str(tmp_path / "backups")
    with serving(tmp_path) as machines:
        machines.publish("tiny", "1.0")
        index = {"UV_DEFAULT_INDEX": f"{machines.url}/public", "PIP_INDEX_URL": f"{machines.url}/public", "UV_HTTP_RETRIES": "0"}
        with running(tmp_path / "data", nodes=3, **index, **PASSPHRASE) as fleet:
            shop = Shop(fleet, tmp_path)
            write_files(shop.folder, {"requirements.txt": "tiny"})
            shop.set_secret("API_URL", "one")
            said = shop.apply()
            assert "building for one" in said and "stored the build" in said and "depends on API_URL" in said
            first = shop.served()
            assert first.endswith("-one 1.0") and len(shop.builds()) == 1
            (tmp_path / "public").rename(tmp_path / "gone")

            fleet.cli("fleet", "scale", "shop.web", "3")
            assert shop.served(3) == first and len({task["node"] for task in fleet.ready("shop.web", 3)}) == 3
            fleet.cli("fleet", "scale", "shop.web", "1")
            assert "reused the build" in shop.set_secret("UNRELATED", "x")
            assert fleet.cli("fleet", "exec", "shop", "--", "cat", "built").stdout.split() == first.split()[:1]
            assert shop.served() == first and len(shop.builds()) == 1
            shop.set_secret("API_URL", "two")
            assert shop.served().endswith("-two 1.0") and len(shop.builds()) == 2

            said = shop.apply(broken="", code=1)
            assert "exited with code 3: no such template" in said and "| building for two" in said and len(shop.builds()) == 3
            fleet.cli("fleet", "revert", "shop", "1", "--old-secrets")
            assert shop.served() == first
            artifacts = [{one["kind"]: one["sha256"] for one in each["artifacts"]} for each in shop.releases()]
            assert artifacts[0] == artifacts[1] == artifacts[4] != artifacts[2]
            assert len({each["environment"] for each in artifacts}) == 1
            print(shown := fleet.cli("fleet", "show", "shop").stdout)
            assert artifacts[0]["build"][:12] in shown
            fleet.cli("backup", url)
    loggos("restore", url, f"--data={tmp_path / 'restored'}", "--nodes=1", **PASSPHRASE)
    for path in shop.effects.glob("task-*"):
        path.unlink()
    with running(tmp_path / "restored", **index) as shop.fleet:
        wait_for(lambda: len(list(shop.effects.glob("task-*"))) >= 2, "the restored replicas")
        assert {wait_for(path.read_text).strip() for path in shop.effects.glob("task-*")} == {first}
        assert len(shop.builds()) == 3


def test_a_build_outlasts_its_agent_and_is_repeated_only_on_request(tmp_path: Path) -> None:
    def agents() -> list[psutil.Process]:
        return [each for each in psutil.Process().children(recursive=True) if is_agent(each)]

    def is_agent(process: psutil.Process) -> bool:
        try:
            return any(Path(file.path).is_relative_to(tmp_path / "data/node1/agent") for file in process.open_files())
        except psutil.Error:
            return False

    with running(tmp_path / "data") as fleet:
        shop = Shop(fleet, tmp_path)
        shop.keys, shop.worker = "build_variables = []", 'volumes.data = { backup = "test -e built" }'
        (shop.effects / "hold").touch()
        shop.apply("--detach")
        os.kill(int(wait_for(shop.builds, "the first build")[0][1]), 9)  # Another task takes the claim of a builder that dies.
        wait_for(lambda: len(shop.builds()) == 2, "the second build")
        (agent,) = wait_for(agents, "the agent")
        agent.kill()
        (shop.effects / "hold").unlink()
        first = shop.served()
        wait_for(lambda: shop.releases()[-1]["state"] == "done", "the release")

        assert "reused the build" in shop.set_secret("API_URL", "ignored")
        assert "stored the build" in shop.apply("--rebuild")
        rebuilt = shop.served()
        assert rebuilt != first and rebuilt.endswith("-ignored")
        assert "web: unchanged" in shop.apply()

        fleet.call("volume.copy", name="shop.worker")  # Its command is prepared like the replica that is already running.

        (cache,) = tmp_path.rglob("applications/shop")
        assert (cache / "build/xdg/kept").exists()
        fleet.cli("fleet", "stop", "shop", "--remove", "--yes")
        wait_for(lambda: not cache.exists(), "the removal of the cache")


@pytest.mark.full
@pytest.mark.skipif(not may_change_users(), reason="cannot run processes as other users")
def test_an_account_stores_its_artifacts_and_gets_them_back_on_an_emptied_node(tmp_path: Path) -> None:
    client, console, peer, api = free_ports(4)
    config = f"""
        id = 1
        data = "state"
        voters.1 = "127.0.0.1:{peer}"
        ports = {{ zookeeper = {client}, console = {console} }}
        files = {{ port = 0, replication = 1 }}
        fleet = {{ port = {api}, runner = "external", directory = "{tmp_path}/runner" }}
    """
    file = '[application]\nname = "shop"\nbuild = "echo $LOGGOS_TASK $(id -un) > built"\n[service.web]\ncommand = "sleep 600"'
    files = {"fleet.toml": f"{file}\ncpu = 0.01\nhealthy_after = 0", "requirements.txt": "--no-index\n-f .\ntiny"}
    write_wheel(write_files(tmp_path / "shop", files), "tiny", "1.0")
    fleet = RunningFleet([{"zookeeper": f"127.0.0.1:{client}", "fleet": "", "proxy": ""}])
    wrapper = [*reachable(tmp_path), "setpriv", "--no-new-privs", f"--bounding-set={CAPABILITIES}"]

    def seen() -> list[str]:
        return fleet.cli("fleet", "exec", "shop", "--", "sh", "-c", "cat built; tiny").stdout.split()

    with fleet.api, managed_runner(tmp_path / "runner", wrapper, node_uid=NODE) as runner, running_node(tmp_path, config):
        wait_for(lambda: '"limits"' in http(console, "/status")[1] and http(console, "/health/files")[0] == 200, "the node")
        fleet.cli("fleet", "apply", cwd=tmp_path / "shop")
        first = seen()
        assert first[1:] == ["loggos-app-shop", "1.0"]
        shutil.rmtree(runner.layout.accounts / "app-shop")
        for download in runner.layout.downloads.iterdir():
            download.unlink()
        assert seen() == first
        assert not (runner.layout.accounts / "app-shop/applications/shop/uv").exists(), "it has installed the packages again"
