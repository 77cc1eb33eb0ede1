"""Folders travel through Loggos files to tasks on real nodes."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import tarfile
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from loggos.base.errors import InputError
from loggos.client.admin_api import AdminError
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.fleet.api import FleetClient
from loggos.deployment.artifacts.code_launch import CodeStep
from loggos.deployment.artifacts.uploads import CHUNK_BYTES, upload_folder, upload_sources
from loggos.fleet.code.prepare import prepare
from loggos.fleet.fleet_file.reader import read_fleet_file
from loggos.fleet.runner.interface import Launch
from loggos.fleet.specs.workloads import Code, Kind
from loggos.operations.code_store import SWEEP_S, StoredArchives, archive_path, sweep_downloads
from loggos.security.profile import load_profile
from tests.fleet.code.projects import write_files, write_wheel
from tests.fleet.running import RunningFleet, running_fleet, service
from tests.waiting import wait_for


def run_task(fleet: RunningFleet, name: str, code: Code, script: str, count: int = 1) -> list[dict[str, Any]]:
    fleet.apply(service(name, "/bin/sh", "-ec", script, kind=Kind.TASK, code=code, count=count))
    wait_for(lambda: fleet.call("fleet.show", name=name)["status"]["state"] in ("succeeded", "failed"), f"the run of {name}")
    return wait_for(lambda: tasks if len(tasks := fleet.tasks(name, "ended")) >= count else None, f"the end of {name}")


@pytest.mark.process
def test_tasks_run_in_their_own_copy_with_their_requirements(fleet: RunningFleet, tmp_path: Path) -> None:
    write_files(tmp_path, {"requirements.txt": "--no-index\n--find-links wheels\ntiny\nloggos\n", "big": "x" * 2 * CHUNK_BYTES})
    write_wheel(tmp_path / "wheels", "tiny", "1.0")
    lines: list[str] = []
    code = upload_folder(tmp_path, fleet.api, report=lines.append)
    assert upload_folder(tmp_path, fleet.api, report=lines.append) == code
    assert [line.split()[0] for line in lines] == ["Locking", "Uploading"]
    script = "rm big; python -c 'import tiny, loggos'; if env | grep -E '^(PIP|UV)_'; then exit 1; fi"
    tasks = run_task(fleet, "code-copies", code, script, count=4)
    assert fleet.call("fleet.show", name="code-copies")["runs"][0]["state"] == "succeeded", tasks


@pytest.mark.process
def test_changed_or_missing_code_is_never_run(fleet: RunningFleet, tmp_path: Path) -> None:
    code = upload_folder(write_files(tmp_path, {"changed.py": ""}), fleet.api)
    LoggosFileSystem(fleet.hosts, profile=False).pipe_file(archive_path(code.archive), b"other code")
    for name, given, cause in ("code-changed", code, "was changed after"), ("code-missing", Code("0" * 64), "is missing from"):
        assert run_task(fleet, name, given, "true")[0]["exit"] == "not started"
        assert cause in fleet.cli("fleet", "why", name, "--json", check=False).stdout
    with pytest.raises(AdminError, match="does not have the announced digest"):
        fleet.call("code.upload", sha256="1" * 64, size_bytes=1, data=b"x")


@pytest.mark.full
def test_a_failed_build_leaves_the_old_revision_running(fleet: RunningFleet, tmp_path: Path) -> None:
    write_wheel(tmp_path / "index", "tiny", "1.0")
    folder = write_files(tmp_path / "app", {"fleet.toml": '[service.code-build]\ncommand = "sleep 600"'})
    fleet.cli("fleet", "apply", cwd=folder)
    (replica,) = fleet.ready("code-build")
    write_files(folder, {"requirements.txt": "--no-index\n--find-links ../index\ntiny"})  # which the nodes do not have
    assert fleet.cli("fleet", "apply", cwd=folder, check=False).returncode != 0
    assert "the requirements cannot be installed" in fleet.cli("fleet", "why", "code-build", "--json", check=False).stdout
    assert fleet.ready("code-build")[0]["pid"] == replica["pid"]
    fleet.cli("fleet", "apply", "--vendor", cwd=folder)
    fleet.stop("code-build")


@pytest.mark.process
def test_an_image_is_uploaded_under_its_digest(fleet: RunningFleet, tmp_path: Path) -> None:
    file = read_fleet_file(write_files(tmp_path, {"fleet.toml": '[service.a]\nimage = "a.tar"'}))
    with pytest.raises(InputError, match=r"fleet\.toml:2: service\.a\.image: .*a\.tar cannot be read"):
        upload_sources(file, fleet.api)
    with tarfile.open(tmp_path / "a.tar", "w") as archive:
        archive.add(file.path, "index.json")
    (spec,) = upload_sources(file, fleet.api)
    stored = LoggosFileSystem(fleet.hosts, profile=False).cat_file(spec.image.path)
    assert stored == (tmp_path / "a.tar").read_bytes()
    assert (spec.code, spec.image.sha256) == (None, hashlib.sha256(stored).hexdigest())


def test_the_nodes_index_reaches_the_build_but_not_the_task(tmp_path: Path) -> None:
    async def fetch(sha256: str) -> Path:
        return tmp_path / sha256

    context = SimpleNamespace(machine=SimpleNamespace(revisions=[]), section=SimpleNamespace(directory=str(tmp_path)))
    step = CodeStep(context, SimpleNamespace(fetch=fetch), {"PIP_INDEX_URL": "https://me:hunter2@index.invalid"})
    launch = asyncio.run(step(None, service("a", "x", code=Code("a" * 64, "b" * 64)), Launch(1, "a", ("x",), 1, 1, 1, 1)))
    assert "hunter2" in json.loads(launch.prepare_environment["LOGGOS_PREPARE"])["installer"]["PIP_INDEX_URL"]
    assert "hunter2" not in f"{launch} {launch.environment}"


def test_a_changed_copy_on_the_node_is_not_unpacked(tmp_path: Path) -> None:
    write_files(tmp_path, {"code.tar": "changed"})
    with pytest.raises(InputError, match="was changed after it was submitted"):
        prepare(str(tmp_path / "code.tar"), "0" * 64)
    assert not any(tmp_path.iterdir())


@pytest.mark.full
def test_an_unused_archive_is_removed_in_two_steps(tmp_path: Path) -> None:
    with running_fleet(1) as fleet:
        fs = LoggosFileSystem(fleet.hosts, profile=False)
        archives = StoredArchives(fs.api, fs.api, is_private=False)
        kept, late, unused = (upload_folder(write_files(tmp_path / name, {name: ""}), fleet.api).archive for name in "abc")
        now_ms = round(time.time() * 1_000)
        archives.sweep([kept], now_ms)
        assert fs.exists(archive_path(unused))
        archives.sweep([kept], now_ms + 2_000 * SWEEP_S)
        archives.download(late, tmp_path / "late.tar")
        assert hashlib.sha256((tmp_path / "late.tar").read_bytes()).hexdigest() == late
        archives.sweep([kept, late], now_ms + 4_000 * SWEEP_S)
        assert fs.ls("/fleet/code") == sorted([archive_path(kept), archive_path(late)])


def test_only_old_and_unused_downloads_are_removed(tmp_path: Path) -> None:
    write_files(tmp_path, dict.fromkeys(["needed.tar", "unused.tar", "abandoned.part", "recent.tar"], ""))
    for name in ("needed.tar", "unused.tar", "abandoned.part"):
        os.utime(tmp_path / name, (0, 0))
    sweep_downloads(tmp_path, ["needed"], time.time())
    assert sorted(path.name for path in tmp_path.iterdir()) == ["needed.tar", "recent.tar"]


@pytest.mark.full
def test_the_right_to_submit_suffices_on_a_secured_cluster(tmp_path: Path) -> None:
    folder = write_files(tmp_path / "app", {"run.sh": "exit 7"})
    with running_fleet(1, secure=True) as fleet:
        fleet.cli("user", "add", "alice", cwd=tmp_path)
        profile = load_profile(tmp_path / "alice.profile")
        with FleetClient(fleet.hosts, profile) as api:
            with pytest.raises(AdminError, match="may not deploy"):
                upload_folder(folder, api)
            fleet.cli("grant", "alice", "fleet", "alice-", "--op", "submit")
            code = upload_folder(folder, api)
        assert "code 7" in run_task(fleet, "alice-task", code, "sh run.sh")[0]["exit"]
        fleet.cli("grant", "alice", "files", "/", "--op", "read")
        with pytest.raises(PermissionError):
            LoggosFileSystem(fleet.hosts, profile=profile).cat_file(archive_path(code.archive))
