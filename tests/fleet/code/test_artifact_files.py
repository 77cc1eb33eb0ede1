"""What a build depends on, how its result travels, and the bound on its download cache."""

from __future__ import annotations

import io
import os
import subprocess
from pathlib import Path

import pytest

from loggos.base.errors import InputError
from loggos.deployment.artifacts.code_launch import variable_versions
from loggos.fleet.code.builds import BuildFailedError, run_build
from loggos.fleet.code.downloads import using
from loggos.fleet.code.environments import Environments
from loggos.fleet.code.inputs import CHUNK_BYTES, build_inputs
from loggos.fleet.code.request import Request
from loggos.fleet.code.trees import make_movable, pack_tree, regular_files, unpack_tree
from loggos.fleet.fleet_file.reader import read_fleet_file
from loggos.fleet.specs.workloads import SecretRef
from tests.fleet.code.projects import write_files
from tests.fleet.running import service


def described(top: Path) -> dict[Path, object]:
    def content(path: Path) -> object:
        return path.readlink() if path.is_symlink() else path.is_file() and (path.read_bytes(), path.stat().st_mtime_ns)

    return {path.relative_to(top): (path.lstat().st_mode, content(path)) for path in top.rglob("*")}


def test_an_unpacked_build_equals_the_builders_folder(tmp_path: Path) -> None:
    files = {"node_modules/a/cli.js": "", "static/" + "é" * 100: "abc" * 500_000, "caf\udce9": "latin", "server": "#!"}
    source = write_files(tmp_path / "source", files)
    (source / "server").chmod(0o700)
    (source / "empty").mkdir(0o500)
    (source / "own").symlink_to(source / "server")
    (source / "far").symlink_to("x" * 200)
    (source / "system").symlink_to("/bin/sh")
    os.link(source / "server", source / "hard")
    os.mkfifo(source / "pipe")
    make_movable(source)
    pack_tree(source, file := io.BytesIO())
    (target := tmp_path / "target").mkdir()
    unpack_tree(file, target)
    assert described(target) == described(source) and (target / "own").resolve() == target / "server"
    assert {header.name for header, _ in regular_files(file)} == {*files, "hard"} - {"node_modules/a/cli.js"}
    with pytest.raises(InputError, match="not a valid archive"):
        unpack_tree(io.BytesIO(file.getvalue()[:40]), target)


def test_a_command_of_pnpm_finds_its_packages_in_every_copy_of_the_build(tmp_path: Path) -> None:
    source, name = tmp_path / "source", "web/node_modules/.bin/tool"
    paths = f"{source}/node_modules/.pnpm/node_modules:{source}/web"
    script = f'#!/bin/sh\nbasedir=$(dirname "$0")\n  export NODE_PATH="{paths}"\necho "$NODE_PATH"\n'
    write_files(source, {name: script, "node_modules/.pnpm/node_modules/a": "", "notes": script})
    (source / name).chmod(0o755)
    make_movable(source)
    target = source.rename(tmp_path / "target")
    found = [Path(each).resolve() for each in subprocess.check_output([target / name], text=True).strip().split(":")]
    assert found == [target / "node_modules/.pnpm/node_modules", target / "web"] and (target / "notes").read_text() == script


@pytest.mark.parametrize(
    ("name", "is_input"),
    [
        *((name, True) for name in ("API_URL", "IN_COMMAND", "LOWER", "AT_BORDER", "VITE_X", "NEXT_PUBLIC_X", "GOFLAGS")),
        *((name, False) for name in ("UNRELATED", "URL", "API", "GOOGLE_KEY", "LOGGOS_COMMIT")),
    ],
)
def test_a_build_depends_on_the_variables_that_it_can_be_expected_to_read(name: str, is_input: bool) -> None:
    archive = io.BytesIO(b"process.env.API_URL; lower: str".ljust(CHUNK_BYTES - 4) + b"AT_BORDER ")
    one, two = (build_inputs(archive, "", Request(build=["echo $IN_COMMAND"], variables={name: value})) for value in "12")
    assert (one != two) == is_input and one[1] == [name] * is_input


def test_the_key_names_the_variables_exactly(tmp_path: Path) -> None:
    file = '[application]\nname = "shop"\n{}\n[service.web]\ncommand = "serve"'
    folder = write_files(tmp_path, {"fleet.toml": file.format('build = "make"\nbuild_variables = ["HIDDEN", "UNSET"]')})
    request = Request(variables={"HIDDEN": "1", "VITE_X": "1"}, build_variables=read_fleet_file(folder).specs[0].build_variables)
    assert build_inputs(io.BytesIO(b"VITE_X"), "", request)[1] == ["HIDDEN"]
    for keys, cause in ("build_variables = []", "has no build"), ('build = "make"\nbuild_variables = ["A B"]', "not the name"):
        with pytest.raises(InputError, match=cause):
            read_fleet_file(write_files(tmp_path, {"fleet.toml": file.format(keys)}))


def test_a_variable_changes_with_the_secret_to_which_it_refers() -> None:
    def versions(version: int) -> dict[str, str]:
        secrets = SecretRef("shop.TOKEN", version, "TOKEN"), SecretRef("shop.UV_INDEX_A", version, "UV_INDEX_A")
        return variable_versions(service("shop.web", secrets=secrets, environment=(("A", "a"), ("URL", "/${TOKEN}"))), "")

    assert {name for name in versions(1) if versions(1)[name] != versions(2)[name]} == {"TOKEN", "URL"}


@pytest.mark.parametrize(("script", "is_final"), [("exit 3", True), ("no-such-program", False), ("kill -9 $$", False)])
def test_only_a_failure_that_may_be_the_nodes_is_tried_elsewhere(script: str, is_final: bool) -> None:
    with pytest.raises(InputError) as failure:
        run_build(("sh", "-c", script), {"PATH": os.defpath}, print)
    assert isinstance(failure.value, BuildFailedError) == is_final


def test_a_cache_that_is_too_large_is_emptied_by_its_last_user(tmp_path: Path) -> None:
    cache = tmp_path / "shop/build"
    with using(cache, 1 << 20):
        write_files(cache, {"small": "x"})
    with using(cache, 1 << 20):
        with using(cache, 1 << 20):
            (cache / "large").write_bytes(os.urandom(2 << 20))
        assert (cache / "small").exists()
    assert not cache.exists()


def test_applications_share_no_environment(tmp_path: Path) -> None:
    environments = Environments(tmp_path)
    paths = [environments.path("a" * 64, *owner) for owner in ((), ("other",), ("shop",), ("shop", "pinned"))]
    for path in paths:
        path.mkdir()
    assert sorted(environments.paths_of("shop")) == paths[2:]
