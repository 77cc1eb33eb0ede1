"""Folders travel through Loggos files to tasks on real nodes."""

from __future__ import annotations

import hashlib
import os
import time
from pathlib import Path
from typing import Any

import pytest

from loggos.app.fleet.code_store import SWEEP_S, StoredArchives, archive_path, sweep_downloads
from loggos.app.fleet.uploads import CHUNK_BYTES, upload_folder
from loggos.base.errors import InputError
from loggos.client.admin_api import AdminError
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.fleet.api import FleetClient
from loggos.fleet.code.prepare import prepare
from loggos.fleet.workloads import Code, Kind
from loggos.security.profile import load_profile
from tests.fleet.code.projects import write_files, write_wheel
from tests.fleet.running import RunningFleet, running_fleet, service, wait_for


def run_task(fleet: RunningFleet, name: str, code: Code, script: str, count: int = 1) -> list[dict[str, Any]]:
    fleet.apply(service(name, "/bin/sh", "-ec", script, kind=Kind.TASK, code=code, count=count))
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
            with pytest.raises(AdminError, match="may not submit"):
                upload_folder(folder, api)
            fleet.cli("grant", "alice", "fleet", "alice-", "--op", "submit")
            code = upload_folder(folder, api)
        assert "code 7" in run_task(fleet, "alice-task", code, "sh run.sh")[0]["exit"]
        fleet.cli("grant", "alice", "files", "/", "--op", "read")
        with pytest.raises(PermissionError):
            LoggosFileSystem(fleet.hosts, profile=profile).cat_file(archive_path(code.archive))
