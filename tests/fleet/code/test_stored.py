"""Real clusters start every task of a release from one stored build and environment."""

from __future__ import annotations

import json
import os
from pathlib import Path

import psutil
import pytest

from tests.cli.kit import loggos
from tests.fleet.code.machines import serving
from tests.fleet.code.projects import write_files
from tests.fleet.running import RunningFleet
from tests.operations.backup.test_restored_fleet import PASSPHRASE, running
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
    def __init__(self, fleet: RunningFleet, root: Path) -> None:
        self.fleet, self.folder, self.effects = fleet, root / "shop", root / "effects"
        self.effects.mkdir(exist_ok=True)

    def apply(self, *words: str, keys: str = "", code: int = 0, **files: str) -> str:
        write_files(self.folder, {"fleet.toml": FILE.format(effects=self.effects, keys=keys), "build.sh": BUILD, **files})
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
            fleet.cli("fleet", "revert", "shop", "1")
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
        (shop.effects / "hold").touch()
        shop.apply("--detach", keys="build_variables = []")
        os.kill(int(wait_for(shop.builds, "the first build")[0][1]), 9)  # Another task takes the claim of a builder that dies.
        wait_for(lambda: len(shop.builds()) == 2, "the second build")
        (agent,) = wait_for(agents, "the agent")
        agent.kill()
        (shop.effects / "hold").unlink()
        first = shop.served()
        wait_for(lambda: shop.releases()[-1]["state"] == "done", "the release")

        assert "reused the build" in shop.set_secret("API_URL", "ignored")
        assert "stored the build" in shop.apply("--rebuild", keys="build_variables = []")
        rebuilt = shop.served()
        assert rebuilt != first and rebuilt.endswith("-ignored")
        assert "web: unchanged" in shop.apply(keys="build_variables = []")

        (cache,) = tmp_path.rglob("applications/shop")
        assert (cache / "build/xdg/kept").exists()
        fleet.cli("fleet", "stop", "shop", "--remove")
        wait_for(lambda: not cache.exists(), "the removal of the cache")
