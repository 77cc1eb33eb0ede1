"""The key `packages` adds to whatever a project locks, also to a lock that lags behind the project's version."""

import pytest

from loggos.base.errors import InputError
from loggos.fleet.code.requirements import Packaging
from loggos.fleet.export.dockerfile import dockerfile
from tests.fleet.code.machines import serving
from tests.fleet.code.projects import write_wheel
from tests.fleet.code.test_keys import pack
from tests.fleet.code.test_packaging import uv_lock

pytestmark = pytest.mark.process

KEY = 'packages = ["server"]'
PROJECT = '[project]\nname = "app"\nversion = "1"\ndependencies = ["tiny<2"]\n'


@pytest.fixture
def machines(tmp_path):
    with serving(tmp_path) as served:
        yield served


@pytest.mark.slow
@pytest.mark.parametrize("source", ["uv.lock", "poetry.lock", "pyproject.toml", "requirements.txt"])
def test_packages_are_added_under_the_pins_and_stay(machines, source):
    digest = machines.publish("tiny", "1.0")
    machines.publish("tiny", "2.0")
    machines.publish("helper", "1.0")
    machines.publish("server", "1.0", "tiny", "helper")
    machines.publish("server", "2.0", "tiny>=2")
    files = {"requirements.txt": "tiny<2"} if source == "requirements.txt" else {"pyproject.toml": PROJECT}
    if source == "poetry.lock":
        files[source] = f'[[package]]\nname = "tiny"\nversion = "1.0"\ngroups = ["main"]\nfiles = [{{ hash = "{digest}" }}]'
    elif source == "uv.lock":
        uv_lock(machines, files)
    archive = pack(machines, KEY, files)
    assert machines.run(archive, "tiny; server; helper") == ["1.0"] * 3
    assert "--hash=sha256:" in (machines.folder / "loggos.with.server.lock").read_text()
    machines.publish("server", "1.1")
    assert pack(machines, KEY, files) == archive


@pytest.mark.slow
def test_a_package_for_developers_keeps_its_locked_version(machines):
    machines.publish("tiny", "1.0")
    machines.publish("server", "1.0")
    uv_lock(machines, {"pyproject.toml": PROJECT + '[dependency-groups]\ndev = ["server"]'})
    machines.publish("server", "2.0")
    assert machines.run(pack(machines, KEY, {}), "server") == ["1.0"]


@pytest.mark.slow
def test_the_projects_own_package_is_not_taken_from_the_index(machines):
    machines.publish("tiny", "9.0")
    machines.publish("server", "1.0", "tiny")
    wheel = write_wheel(machines.folder, "tiny", "1.0")
    assert machines.run(pack(machines, KEY, {"requirements.txt": f"./{wheel.name}"}), "tiny; server") == ["1.0", "1.0"]


def test_a_conflict_with_the_lock_is_refused(machines):
    machines.publish("tiny", "1.0")
    machines.publish("tiny", "2.0")
    with pytest.raises(InputError, match="tiny>=2 cannot be added to the locked versions: correct the key packages"):
        pack(machines, 'packages = ["tiny>=2"]', {"requirements.txt": "tiny<2"})


@pytest.mark.parametrize("package", ["--no-index", "a\\n-e .", "Loggos>1", "a @ file:///a", "./a", "a.whl"])
def test_only_packages_of_an_index_are_accepted(machines, package):
    with pytest.raises(InputError, match=r"task\.a\.packages: "):
        pack(machines, f'packages = ["{package}"]', {})


def test_an_exported_image_has_the_packages(tmp_path):
    assert '"server>1"]' in dockerfile(tmp_path, Packaging(packages=("server>1",)))


@pytest.mark.slow
def test_a_lock_from_before_the_projects_last_version_is_used(machines):
    machines.publish("tiny", "1.0")
    uv_lock(machines, {"pyproject.toml": PROJECT})
    later = PROJECT.replace('version = "1"', 'version = "2"')
    assert machines.run(machines.pack({"pyproject.toml": later}), "tiny") == ["1.0"]
    assert "only its direct dependencies were checked" in str(machines.lines)
    with pytest.raises(InputError, match="out of date"):
        machines.pack({"pyproject.toml": later.replace("tiny<2", "tiny>=2")})
