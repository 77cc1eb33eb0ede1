"""Projects in Node.js and Go serve after `init` and `apply`, and a node that lacks their program says so."""

import os
import shutil

import httpx
import pytest

from loggos.fleet.code.toolchains import GO_FOLDER
from tests.fleet.code.projects import write_files
from tests.fleet.running import running_fleet

pytestmark = pytest.mark.process

NODE = {
    "package.json": '{"scripts": {"build": "echo built > page.txt", "start": "node server.js"}}',
    "server.js": """
const page = require('fs').readFileSync('page.txt') + require('fs').existsSync('node_modules/mine');
require('http').createServer((_, response) => response.end(page)).listen(process.env.PORT, process.env.LOGGOS_HOST);
""",
    "node_modules/mine/index.js": "",
    ".npmrc": "audit=false\nupdate-notifier=false",
}
GO = {
    "server/go.mod": "module example.org/hello\n\ngo 1.18\n",
    "server/cmd/web/main.go": """package main

import ("flag"; "net/http")

func main() {
    address := flag.String("addr", ":4000", "")
    flag.Parse()
    panic(http.ListenAndServe(*address, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Write([]byte("go")) })))
}
""",
}
needs_go = pytest.mark.skipif(not shutil.which("go", path=f"{GO_FOLDER}:{os.environ['PATH']}"), reason="no go")
needs_npm = pytest.mark.skipif(not shutil.which("npm"), reason="no npm")


@pytest.fixture(scope="module")
def fleet():
    with running_fleet(1) as running:
        running.command_s = 500  # Go compiles its standard library.
        yield running


def initialised(fleet, folder, files, *edit):
    fleet.cli("fleet", "init", cwd=write_files(folder, files))
    path = folder / "fleet.toml"
    path.write_text(path.read_text().replace("[service.web]\n", "[service.web]\nhealthy_after = 0\n").replace(*edit or ("", "")))
    return folder


@pytest.mark.parametrize(
    ("name", "files", "page"),
    [pytest.param("js", NODE, "built\nfalse", marks=needs_npm, id="node"), pytest.param("go", GO, "go", marks=needs_go, id="go")],
)
def test_a_project_serves(fleet, tmp_path, name, files, page):
    fleet.cli("fleet", "apply", cwd=initialised(fleet, tmp_path / name, files))
    assert httpx.get(fleet.proxies[0], headers={"Host": f"{name}.localhost"}, trust_env=False, timeout=60).text == page


@pytest.mark.parametrize("name", ["build", "command"])
def test_a_missing_program_is_named_with_its_package(fleet, tmp_path, name):
    folder = initialised(fleet, tmp_path / name, NODE, "[defaults.env]\n", '[defaults.env]\nPATH = "/nowhere"\n')
    if name == "command":
        (folder / "fleet.toml").write_text((folder / "fleet.toml").read_text().replace("\nbuild =", "\n# build ="))
    applied = fleet.cli("fleet", "apply", cwd=folder, check=False)
    why = fleet.cli("fleet", "why", name, check=False)
    assert applied.returncode == 1
    for output in (applied.stdout + applied.stderr, why.stdout):
        assert "npm was not found: run `sudo apt install nodejs npm` on every node" in " ".join(output.split())
