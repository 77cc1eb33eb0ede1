"""Projects of each common kind are packaged and installed with the real uv, from indexes on loopback."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from loggos.base.errors import InputError
from loggos.fleet.code.archive import file_digest
from loggos.fleet.code.installer import user_settings
from loggos.fleet.code.lock import Target
from loggos.fleet.code.requirements import Packaging
from loggos.fleet.code.tool import Uv
from tests.fleet.code.machines import PASSWORD, Machines, second_python, serving
from tests.fleet.code.projects import write_files, write_wheel
from tests.fleet.running import RunningFleet

pytestmark = pytest.mark.process

CREDENTIALS = {"UV_INDEX_TEAM_USERNAME": "me", "UV_INDEX_TEAM_PASSWORD": PASSWORD}
PLAIN = '[project]\nname = "app"\nversion = "1"\ndependencies = ["tiny<3"]\n'


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    with serving(tmp_path) as served:
        yield served


def package(name: str, *requires: str, under: str = "", more: str = "") -> dict[str, str]:
    """A project with a src/ folder, and a command that prints its name."""
    project = f'[project]\nname = "{name}"\nversion = "1.5"\ndependencies = {list(requires)}\nscripts.{name} = "{name}:main"\n'
    return {
        f"{under}pyproject.toml": f'{project}[build-system]\nrequires = ["uv_build"]\nbuild-backend = "uv_build"\n{more}',
        f"{under}src/{name}/__init__.py": f"def main():\n    print('{name}')\n",
    }


def uv_lock(machines: Machines, files: dict[str, str]) -> None:
    uv = Uv(write_files(machines.folder, files), user_settings(machines.variables | CREDENTIALS))
    uv.run(["lock", "--python", sys.executable])


def test_versions_stay_until_the_lock_is_deleted_and_hashes_are_checked(machines: Machines) -> None:
    machines.publish("tiny", "1.0", "tinier")
    machines.publish("tinier", "1.0")
    write_wheel(machines.folder / "wheels", "own", "3.0")
    archive = machines.pack({"requirements.txt": "tiny\nloggos\n./wheels/own-3.0-py3-none-any.whl\n"})
    assert bytes(machines.root) not in archive
    machines.publish("tiny", "2.0")
    assert machines.pack({}) == archive
    assert machines.run(archive, "tiny; own; python -c 'import tinier, loggos'") == ["1.0", "3.0"]
    assert b"tiny==1.0" in machines.pack({"requirements.txt": "tiny"})
    (machines.folder / "loggos.lock").unlink()
    assert b"tiny==2.0" in machines.pack({}, UV_NO_CACHE="1")
    machines.publish("tinier", "1.0", "changed-after-locking")
    with pytest.raises(InputError, match=r"cannot be installed .*(?i:hash)"):
        machines.run(archive, "")
    with pytest.raises(InputError, match=r"cannot be installed .*(?i:hash)"):
        machines.run(machines.pack({"requirements.txt": f"Tiny==2.0 --hash=sha256:{'0' * 64}"}, UV_NO_CACHE="1"), "")
    with pytest.raises(InputError, match=r"requirements\.txt: the requirements cannot be resolved: .*tiny"):
        machines.pack({"requirements.txt": "tiny>2"})


def test_only_an_application_is_kept_from_the_nodes_packages(machines: Machines) -> None:
    machines.publish("tiny", "1.0")
    script = "python -c 'import msgspec' 2>&1 || python -c 'import loggos' 2>&1 || true"
    assert "add loggos to them" in " ".join(machines.run(machines.pack({"requirements.txt": "tiny"}), script))
    assert machines.run(machines.pack({}, Packaging()), script) == []
    machines.pack({}, Packaging(is_application=True, requirements=None))
    assert machines.lock == ""


@pytest.mark.parametrize("installer", ["uv", "pip"])
def test_a_folder_of_wheels_needs_no_package_of_another_system(machines: Machines, installer: str) -> None:
    elsewhere = f"absent; sys_platform == 'win32' or python_full_version < '{machines.target.python}.1'"
    wheel = write_wheel(machines.root / "wheels", "tiny", "1.0", elsewhere)
    write_files(machines.root, {"pip.conf": f"[global]\nno-index = yes\nfind-links = {wheel.parent} /no/such/folder"})
    machines.variables |= {"PIP_CONFIG_FILE": str(machines.root / "pip.conf"), "LOGGOS_INSTALLER": installer}
    machines.publish("tiny", "2.0")
    assert machines.run(machines.pack({"requirements.txt": "tiny"}), "tiny") == ["1.0"]
    assert any("early patch release" in line and "absent" in line for line in machines.lines)


def test_an_index_without_hashes_is_locked_for_the_nodes_platform(machines: Machines) -> None:
    for platform in ("macosx_11_0_arm64", f"manylinux2014_{machines.target.machine}", "win_amd64"):
        wheel = write_wheel(machines.root / "public/tiny", "tiny", "1.0", f"{platform}; extra == 'x'")
        wheel.rename(wheel.with_name(wheel.name.replace("any", platform)))
    assert machines.run(machines.pack({"requirements.txt": "tiny"}), "tiny") == ["1.0"]


def test_vendored_wheels_need_no_index(machines: Machines) -> None:
    machines.publish("tiny", "1.0")
    machines.target = Target("3.12", "aarch64", "2.30")
    archive = machines.pack(package("shop", "tiny"), vendor=True)
    assert machines.pack({}, vendor=True) == archive
    shutil.rmtree(machines.root / "public")
    assert machines.run(archive, "tiny; shop") == ["1.0", "shop"]


@pytest.mark.parametrize("files", [{}, {"requirements.txt": "-e ."}])
def test_the_project_is_imported_from_the_tasks_copy(machines: Machines, files: dict[str, str]) -> None:
    machines.publish("tiny", "1.0")
    archive = machines.pack(package("shop", "tiny") | files | {".gitignore": "local.py", "src/shop/local.py": PASSWORD})
    script = "cd /; python -c 'import shop, importlib.metadata as m; print(m.version(\"shop\"), shop.__file__)'"
    *words, path = machines.run(archive, f"uv run shop; tiny; {script}")
    assert words == ["shop", "1.0", "1.5"]
    assert path.endswith("/work/src/shop/__init__.py")
    assert PASSWORD.encode() not in archive
    lock = machines.lock
    machines.pack({"src/shop/more.py": ""})
    assert machines.lock == lock
    assert b"tiny" not in machines.pack(package("shop"))


@pytest.mark.parametrize("is_locked", [True, False])
def test_a_workspace_deploys_from_its_root_and_from_a_member(machines: Machines, is_locked: bool) -> None:
    more = '[tool.uv]\nworkspace.members = ["parts/*"]\nsources.api.workspace = true\nsources.core.workspace = true'
    files = package("shop", "api", more=more) | package("api", "core", under="parts/api/") | package("core", under="parts/core/")
    if is_locked:
        uv_lock(machines, files)
    assert machines.run(machines.pack(files), "shop; api; core") == ["shop", "api", "core"]
    machines.folder /= "parts/api"
    assert machines.run(machines.pack({}), "api; core; ! command -v shop") == ["api", "core"]


@pytest.mark.parametrize("is_locked", [True, False])
def test_a_package_comes_from_its_private_index(machines: Machines, is_locked: bool) -> None:
    machines.publish("tiny", "1.0", index="team")
    machines.publish("tiny", "2.0")
    index = f'index = [{{ name = "team", url = "{machines.url}/team", explicit = true }}]'
    files = {"pyproject.toml": f'{PLAIN}[tool.uv]\nsources.tiny.index = "team"\n{index}'}
    if is_locked:
        uv_lock(machines, files)
    archive = machines.pack(files, **({} if is_locked else CREDENTIALS))
    assert machines.run(archive, "tiny", **CREDENTIALS) == ["1.0"]
    with pytest.raises(InputError, match="check the secrets UV_INDEX_TEAM_USERNAME"):
        machines.run(archive, "")
    assert PASSWORD not in f"{archive}{machines.lines}"


@pytest.mark.parametrize("text", ["--extra-index-url URL\ntiny", "tiny @ URL/tiny/tiny-1.0-py3-none-any.whl"])
def test_a_variable_in_the_requirements_stays_a_variable(machines: Machines, text: str) -> None:
    machines.publish("tiny", "1.0", index="team")
    url = machines.url.replace("//", "//me:${TOKEN}@") + "/team"
    archive = machines.pack({"requirements.txt": text.replace("URL", url)}, TOKEN=PASSWORD)
    assert machines.run(archive, "tiny", UV_INDEX_TOKEN=PASSWORD) == ["1.0"]
    with pytest.raises(InputError, match="set the secret UV_INDEX_TOKEN"):
        machines.run(archive, "")
    with pytest.raises(InputError) as refused:
        machines.run(archive, "", UV_INDEX_TOKEN=f"{PASSWORD}x")
    assert PASSWORD not in f"{archive}{machines.lines}{refused.value}{(machines.folder / 'loggos.lock').read_text()}"


def test_a_password_in_the_requirements_is_not_uploaded(machines: Machines) -> None:
    machines.publish("tiny", "1.0", index="team")
    url = machines.url.replace("//", f"//me:{PASSWORD}@") + "/team"
    with pytest.raises(InputError, match="has a password") as refused:
        machines.pack({"requirements.txt": f"--extra-index-url {url}\ntiny"})
    assert PASSWORD not in str(refused.value)
    archive = machines.pack({"requirements.txt": f"--extra-index-url {url}\ntiny".replace(PASSWORD, "${TOKEN}")}, TOKEN=PASSWORD)
    assert PASSWORD.encode() not in archive


@pytest.mark.parametrize("settings", ['override-dependencies = ["tiny>0"]', 'no-index = true\nfind-links = ["../public/tiny"]'])
def test_a_uv_lock_is_kept_exactly_until_it_is_stale(machines: Machines, settings: str) -> None:
    machines.publish("tiny", "1.0")
    project = f"{PLAIN}[tool.uv]\n{settings.replace('..', str(machines.root))}"
    uv_lock(machines, {"pyproject.toml": project})
    machines.publish("tiny", "2.0")
    assert machines.run(machines.pack({}, PIP_INDEX_URL=f"{machines.url}/mirror"), "tiny") == ["1.0"]
    with pytest.raises(InputError, match=r"out of date.*run `uv lock`"):
        machines.pack({"pyproject.toml": project.replace('"tiny<3"', "")})


@pytest.mark.parametrize("line", ["core @ git+URL#subdirectory=lib", "-e git+URL#egg=core&subdirectory=lib"])
def test_a_git_requirement_is_pinned_and_needs_no_git_on_the_node(machines: Machines, line: str) -> None:
    repository = write_files(machines.root / "repository", package("core", under="lib/"))
    commit = "git init -q && git add . && git -c user.name=test -c user.email=test@example.org commit -qm test"
    subprocess.run(["sh", "-c", commit], cwd=repository, env=machines.variables, check=True)
    archive = machines.pack({"requirements.txt": line.replace("URL", repository.as_uri())})
    write_files(repository, {"lib/src/core/__init__.py": "broken"})
    subprocess.run(["sh", "-c", commit], cwd=repository, env=machines.variables, check=True)
    assert machines.pack({}, UV_NO_CACHE="1") == archive
    shutil.rmtree(repository)
    assert machines.run(archive, "core", PATH="") == ["core"]


def test_a_source_distribution_is_built_on_the_node(machines: Machines) -> None:
    uv = Uv(write_files(machines.root / "core", package("core")), user_settings(machines.variables))
    uv.run(["build", "--sdist", "--python", sys.executable, "--out-dir", str(machines.root / "public/core")])
    assert machines.run(machines.pack({"requirements.txt": "core"}), "core") == ["core"]


def other_lock(kind: str, tiny: str, private: str, url: str) -> dict[str, str]:
    """The files of a tool that has locked tiny 1.0, which needs `private` from the index at `url`, and a tool for developers."""
    entry = '[[package]]\nname = "{}"\nversion = "1.0"\nfiles = [{{ file = "f", hash = "{}" }}]\n{}\n'.format
    source = f'source = {{ type = "legacy", url = "{url}", reference = "team" }}'
    if kind == "poetry 1":
        needs = 'dependencies = { private = { version = "^1", optional = true } }\nextras.x = ["private (>=1)"]'
        lock = entry("tiny", tiny, needs) + entry("private", private, source) + entry("tool", tiny, "")
        project = '[tool.poetry.dependencies]\npython = "^3.9"\ntiny = { version = "<3", extras = ["x"] }'
        return {"poetry.lock": lock, "pyproject.toml": project}
    if kind == "pipenv":
        default = {"tiny": {"version": "==1.0", "hashes": [tiny]}, "private": {"version": "==1.0", "hashes": [private]}}
        default["private"]["index"] = "team"
        sources = [{"name": "public", "url": url.replace("team", "public")}, {"name": "team", "url": url}]
        lock = json.dumps({"_meta": {"sources": sources}, "default": default, "develop": {"tool": default["tiny"]}})
        return {"Pipfile.lock": lock, "Pipfile": '[packages]\nTiny = "<3"'}
    if kind == "pylock":
        entry = '[[packages]]\nname = "{}"\nversion = "1.0"\nwheels = [{{ url = "{}", hashes.sha256 = "{}" }}]\n{}\n'.format
        lock = entry("tiny", url.replace("team", "public/tiny/tiny-1.0-py3-none-any.whl"), tiny[7:], "")
        lock += entry("private", url, private[7:], f'index = "{url}"') + entry("tool", url, "0", "marker = '\"x\" in extras'")
        index = f'[[tool.uv.index]]\nname = "team"\nurl = "{url}"\nexplicit = true'
        return {"pylock.toml": f'lock-version = "1.0"\n{lock}', "pyproject.toml": PLAIN + index}
    group = f'groups = ["{"main" if kind == "poetry" else "default"}"]\n'
    lock = entry("tiny", tiny, group) + entry("private", private, group + source) + entry("tool", tiny, 'groups = ["dev"]')
    return {f"{kind}.lock": lock, "pyproject.toml": f'{PLAIN}[[tool.{kind}.source]]\nname = "team"\nurl = "{url}"'}


@pytest.mark.parametrize("kind", ["poetry", "poetry 1", "pipenv", "pdm", "pylock"])
def test_the_locks_of_other_tools_are_honoured(machines: Machines, kind: str) -> None:
    hashes = machines.publish("tiny", "1.0"), machines.publish("private", "1.0", index="team")
    machines.publish("tiny", "2.0")
    files = other_lock(kind, *hashes, f"{machines.url}/team")
    assert machines.run(machines.pack(files), "tiny; private", **CREDENTIALS) == ["1.0", "1.0"]
    with pytest.raises(InputError, match=r"out of date, because it has no .iny>=2"):
        machines.pack({name: text.replace("<3", ">=2") for name, text in files.items()})
    with pytest.raises(InputError, match="cannot be read" if kind == "pipenv" else "is not TOML"):
        machines.pack({next(iter(files)): "{}"})


def test_a_pipfile_without_its_lock_is_resolved(machines: Machines) -> None:
    machines.publish("tiny", "1.0")
    machines.publish("tiny", "2.0")
    pipfile = '[packages]\ntiny = "<2"\nabsent = { version = "*", sys_platform = "== \'win32\'" }\n[dev-packages]\ntool = "*"'
    assert machines.run(machines.pack({"Pipfile": pipfile}), "tiny") == ["1.0"]


@pytest.mark.full
def test_an_application_installs_with_secrets_that_its_commands_never_see(machines: Machines, fleet: RunningFleet) -> None:
    machines.publish("tiny", "1.0", index="team")
    index = f'[[tool.uv.index]]\nname = "team"\nurl = "{machines.url}/team"\ndefault = true'
    script = f"cd / && shop && tiny && ! (env; cat $LOGGOS_SECRETS/*) | grep {PASSWORD} && ! echo $PATH | grep {sys.prefix}/bin"
    file = f'[application]\nname = "private"\nbuild = "{script}"\n[task.check]\ncommand = "{script}"'
    secrets = "".join(f"{name}={value}\n" for name, value in CREDENTIALS.items())
    uv_lock(machines, package("shop", "tiny", more=index) | {"fleet.toml": file, ".env": secrets})
    fleet.cli("secret", "import", "--app", "private", ".env", cwd=machines.folder)
    fleet.cli("fleet", "apply", cwd=machines.folder)
    assert fleet.call("fleet.show", name="private.check")["status"]["state"] == "succeeded"


def test_a_node_finds_a_python_that_the_users_machine_lacks(machines: Machines) -> None:
    if not (python := second_python()):
        pytest.skip("needs a second Python on the PATH")
    version = subprocess.check_output([python, "-V"], text=True).split()[1]
    machines.publish("tiny", "1.0")
    write_wheel(machines.folder, "loggos", "9")
    files = {"runtime.txt": f"python-{version}", "requirements.txt": "-e .\n./loggos-9-py3-none-any.whl"}
    archive = machines.pack(package("shop", "tiny") | files)
    words = machines.run(archive, "python -V; tiny; shop; loggos", PATH=str(Path(python).parent))
    assert words == ["Python", version, "1.0", "shop", "9"]


def test_a_missing_python_says_what_to_do(machines: Machines) -> None:
    with pytest.raises(InputError, match=r"no Python ==3\.39\.\*, and uv cannot download it: install it"):
        machines.run(machines.pack({".python-version": "3.39"}), "")
    with pytest.raises(InputError, match=r"Loggos does not run on Python 3\.39"):
        machines.pack({"requirements.txt": "loggos"})


def test_vendoring_is_advised_only_if_the_index_does_not_deliver(machines: Machines) -> None:
    source = write_files(machines.root / "public/broken", {"broken-1.0.tar.gz": "not an archive"}) / "broken-1.0.tar.gz"
    source.with_name("index.html").write_text(f'<a href="{source.name}">{source.name}</a>')
    pin = f'[[packages]]\nname = "broken"\nversion = "1.0"\nsdist = {{ url = "{machines.url}/public/broken/{source.name}", '
    lock = f'lock-version = "1.0"\ncreated-by = "hand"\n{pin}hashes = {{ sha256 = "{file_digest(source)}" }} }}\n'
    archive = machines.pack({"pylock.toml": lock})
    with pytest.raises(InputError, match=r"cannot be installed \(a package has no wheel, and its source is faulty"):
        machines.run(archive, "")
    shutil.rmtree(source.parent)
    with pytest.raises(InputError, match="--vendor"):
        machines.run(archive, "")
