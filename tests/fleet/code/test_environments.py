"""Requirements are read, locked by hash, and built into environments. Every wheel is local."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
import venv
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from loggos.base.errors import InputError
from loggos.fleet.code.archive import LOCK_NAME, WHEELS_NAME
from loggos.fleet.code.environments import Environments, build_environment
from loggos.fleet.code.installer import find_uv, index_settings
from loggos.fleet.code.lock import Locker, Target
from loggos.fleet.code.requirements import read_requirements
from tests.fleet.code.projects import write_files, write_wheel

INSTALLERS = [pytest.param("uv", marks=pytest.mark.process), pytest.param("pip", marks=pytest.mark.full)]


def offline(tmp_path: Path, installer: str) -> dict[str, str]:
    """The variables of a machine whose only index is the folder `index`, named in pip's way."""
    index = {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(tmp_path / "index"), "PIP_CONFIG_FILE": os.devnull}
    return {"PATH": os.defpath, "HOME": str(tmp_path), "LOGGOS_INSTALLER": installer, **index}


def test_requirements_are_flattened_without_loggos(tmp_path: Path) -> None:
    write_files(tmp_path, {"more/base.txt": "b \\\n >=1  # why\n-c pins.txt\n", "more/pins.txt": "c<2\n"})
    write_files(tmp_path, {"pyproject.toml": '[project]\ndependencies = ["d", "loggos"]\noptional-dependencies.x = ["e"]'})
    text = "--no-index\r\nLoggos[all]>=0.5\r\nloggos-extra\r\n-r more/base.txt\r\n-e .[x]\r\n"
    (tmp_path / "requirements.txt").write_text(text, "utf-16")  # as `pip freeze >` writes it in PowerShell
    found = read_requirements(tmp_path)
    assert (found.packages, found.options, found.constraints) == (("loggos-extra", "b >=1", "d", "e"), ("--no-index",), ("c<2",))
    (tmp_path / "requirements.txt").unlink()
    assert read_requirements(tmp_path).packages == ("d",)


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("requirements.txt", "a @ git+https://me:hunter2@host.invalid/a", r"'a @ git\+https://host.invalid/a' cannot be locked"),
        ("requirements.txt", "-r requirements.txt", "includes itself"),
        ("requirements.txt", "-r missing.txt", "missing.txt cannot be opened"),
        ("pyproject.toml", "[project", "cannot be read"),
        ("pyproject.toml", "[tool.poetry.dependencies]\na = '1'", "has no list `dependencies`"),
    ],
)
def test_requirements_that_cannot_be_locked_are_rejected(tmp_path: Path, name: str, text: str, message: str) -> None:
    with pytest.raises(InputError, match=message):
        read_requirements(write_files(tmp_path, {name: text}))


def test_a_package_with_its_own_source_is_never_taken_from_the_index(tmp_path: Path) -> None:
    write_files(tmp_path, {"pyproject.toml": '[project]\ndependencies = ["own"]\n[tool.uv.sources]\nown.path = "../own"'})
    with pytest.raises(InputError, match="only uv knows the source of 'own'"):
        Locker(Target.local(), offline(tmp_path, "pip"), print).lock(read_requirements(tmp_path))


def test_the_index_of_pips_configuration_also_reaches_uv(tmp_path: Path) -> None:
    write_files(tmp_path, {".config/pip/pip.conf": "[global]\nindex-url = https://index.invalid/simple\n"})
    settings = index_settings({"HOME": str(tmp_path), "https_proxy": "http://proxy.invalid", "DATABASE_PASSWORD": "x"})
    assert settings["PIP_INDEX_URL"] == settings["UV_INDEX_URL"] == "https://index.invalid/simple"
    assert "https_proxy" in settings
    assert "DATABASE_PASSWORD" not in settings


@pytest.mark.parametrize("installer", INSTALLERS)
def test_a_lock_stays_until_the_requirements_change_and_is_built_over_the_node(tmp_path: Path, installer: str) -> None:
    write_wheel(tmp_path / "index", "tiny", "1.0", "tinier")
    write_wheel(tmp_path / "index", "tinier", "1.0")
    folder = write_files(tmp_path / "my app", {"requirements.txt": "tiny\nloggos\n./wheels/own-3.0-py3-none-any.whl\n"})
    write_wheel(folder / "wheels", "own", "3.0")
    locker = Locker(Target.local(), offline(tmp_path, installer), lambda _: None)
    lock = locker.lock(read_requirements(folder))
    assert lock.count("--hash=sha256:") == 3
    assert str(tmp_path) not in lock
    write_wheel(tmp_path / "index", "tiny", "2.0")
    assert locker.lock(read_requirements(folder)) == lock

    variables = {**locker.environment, **index_settings(locker.environment)}
    build_environment(tmp_path / "env", folder, variables, lambda _: None)
    script = "tiny; python -c 'import own, tinier, loggos'; command -v pytest"
    output = subprocess.check_output(["/bin/sh", "-ec", script], env={"PATH": str(tmp_path / "env/bin")}, text=True)
    assert output.split() == ["1.0", str(tmp_path / "env/bin/pytest")]

    write_wheel(tmp_path / "index", "tinier", "1.0", "changed-after-locking")
    with pytest.raises(InputError, match=r"cannot be installed .*(?i:hash|sha256)"):
        build_environment(tmp_path / "other", folder, variables, lambda _: None)
    write_files(folder, {"requirements.txt": "tiny"})
    assert locker.lock(read_requirements(folder)).startswith("tiny==2.0 --hash=")
    write_files(folder, {"requirements.txt": "tiny>2"})
    with pytest.raises(InputError, match=r"requirements\.txt: the requirements cannot be resolved: .*tiny"):
        locker.lock(read_requirements(folder))


@pytest.mark.full
@pytest.mark.parametrize("installer", ["uv", "pip"])
def test_vendored_wheels_need_no_index(tmp_path: Path, installer: str) -> None:
    """A node needs no registry (kamal#1058), and may have another platform than the user's machine."""
    write_wheel(tmp_path / "index", "tiny", "1.0")
    requirements = read_requirements(write_files(tmp_path / "app", {"pyproject.toml": '[project]\ndependencies = ["tiny"]'}))
    locker = Locker(Target("3.12", "aarch64", "2.31"), offline(tmp_path, installer), lambda _: None)
    wheels = tmp_path / "unpacked" / WHEELS_NAME
    wheels.mkdir(parents=True)
    write_files(wheels.parent, {LOCK_NAME: locker.vendor(requirements, locker.lock(requirements), wheels)})
    shutil.rmtree(tmp_path / "index")
    build_environment(tmp_path / "env", wheels.parent, {**locker.environment, **index_settings(locker.environment)}, print)
    assert subprocess.check_output([tmp_path / "env/bin/tiny"]) == b"1.0\n"


@pytest.mark.process
def test_the_versions_of_a_uv_lock_are_kept(tmp_path: Path) -> None:
    write_wheel(tmp_path / "wheels", "tiny", "1.0")
    project = (
        '[project]\nname = "app"\nversion = "1"\ndependencies = ["tiny"]\n[tool.uv]\nno-index = true\nfind-links = ["wheels"]'
    )
    write_files(tmp_path, {"pyproject.toml": project})
    variables = {"PATH": os.defpath, "HOME": str(tmp_path), "PIP_CONFIG_FILE": os.devnull, "UV_OFFLINE": "1"}
    subprocess.run([find_uv(variables), "lock", "--python", sys.executable], cwd=tmp_path, env=variables, check=True)
    write_wheel(tmp_path / "wheels", "tiny", "2.0")
    lock = Locker(Target.local(), variables, lambda _: None).lock(read_requirements(tmp_path))
    assert lock.startswith("tiny==1.0 --hash=")


def test_an_environment_is_built_once_for_its_content(tmp_path: Path) -> None:
    """Environments are cached by content, not by name (ray#41827), and an interrupted build does not count."""
    environments = Environments(tmp_path)
    write_files(environments.path("a" * 64), {"half-built": ""})
    built: list[Path] = []

    def build(path: Path) -> None:
        path.mkdir()
        built.append(path)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda lock: environments.ensure(lock * 64, build), "aaab"))
    assert sorted(built) == [environments.path("a" * 64), environments.path("b" * 64)]


def test_eviction_keeps_what_is_needed_or_recent(tmp_path: Path) -> None:
    environments = Environments(tmp_path)
    for lock, age_s in zip("abcdef", (0, 1, 2, 9_000, 9_001, 9_002), strict=True):
        environments.ensure(lock * 64, Path.mkdir)
        os.utime(environments.path(lock * 64) / "loggos-complete", (0, time.time() - age_s))
    environments.evict(["f" * 64])
    assert {path.name[0] for path in tmp_path.iterdir()} == set("abcf")


def ensure_after_update(root: Path, update: str, name: str = "") -> str:
    """Ask for an environment in a fresh process that first runs `update`. Return the path that it built, or ""."""
    program = f"""
import pathlib, sys, sysconfig, venv
{update}
from loggos.fleet.code.environments import Environments
Environments(pathlib.Path({str(root)!r})).ensure("a" * 64, lambda path: (venv.create(path, symlinks=True), print(path)), {name!r})
"""
    return subprocess.check_output([sys.executable, "-c", program], text=True).strip()


def test_only_another_abi_rebuilds_an_environment_and_its_path_stays(tmp_path: Path) -> None:
    path = Environments(tmp_path).path("a" * 64)
    assert ensure_after_update(tmp_path, "") == str(path)
    assert ensure_after_update(tmp_path, "sys.version = sys.version.replace(':', ':1')") == ""
    write_files(path, {"lib/python3.1/site-packages/in_use.py": ""})
    assert ensure_after_update(tmp_path, "sysconfig.get_config_vars()['SOABI'] = 'cpython-399'") == str(path)
    assert (path / "lib/python3.1/site-packages/in_use.py").exists()


def test_an_environment_is_built_where_an_agent_of_another_release_expects_it(tmp_path: Path) -> None:
    name = f"{'a' * 24}-01234567"
    assert ensure_after_update(tmp_path, "", name) == str(tmp_path / name)
    assert ensure_after_update(tmp_path, "", f"{'b' * 24}-01234567") == str(Environments(tmp_path).path("a" * 64))


def test_an_environment_follows_an_interpreter_that_has_moved(tmp_path: Path) -> None:
    environments = Environments(tmp_path)
    environments.ensure("a" * 64, lambda path: venv.create(path, symlinks=True))
    python = environments.path("a" * 64) / "bin/python"
    python.unlink()
    python.symlink_to(tmp_path / "uninstalled/python")
    environments.ensure("a" * 64, lambda _: pytest.fail("the packages are still valid"))
    assert subprocess.check_output([python, "-c", "import sys; print(sys.prefix)"], text=True).strip() == str(python.parents[1])
