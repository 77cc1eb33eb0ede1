"""The message about a package that uv cannot build."""

import sys
import tarfile

import pytest

from loggos.fleet.code.archive import file_digest
from loggos.fleet.code.tool import ToolError, Uv
from tests.fleet.code.machines import serving
from tests.fleet.code.projects import write_files, write_wheel

PROJECT = '[build-system]\nrequires = []\nbuild-backend = "backend"\nbackend-path = ["."]'
NOISE = "import sys\nprint('copying a file\\n' * 20, file=sys.stderr)\n"


@pytest.mark.parametrize(
    ("backend", "cause"),
    [
        ("raise Exception('no pkg-config name')", "Exception: no pkg-config name"),
        ("sys.exit('a.c:1:9: fatal error: pq.h: No such file\\nerror: command cc failed')", "fatal error: pq.h: No such file"),
        ("sys.exit('Error: no pg_config' + '\\nsome advice' * 20)", "Error: no pg_config"),
        ("sys.exit('needs Rust')", "needs Rust"),
    ],
)
def test_the_message_names_the_package_and_the_cause(tmp_path, backend, cause):
    write_files(tmp_path / "driver", {"pyproject.toml": PROJECT, "backend.py": NOISE + backend})
    options = ["--offline", "--no-cache", "--python", sys.executable, "--target", "out"]
    with pytest.raises(ToolError) as raised:
        Uv(tmp_path, {}).run(["pip", "install", *options, "driver @ ./driver"])
    assert str(raised.value).startswith("Failed to build `driver") and str(raised.value).endswith(cause)


def test_the_traceback_of_a_project_that_cannot_be_built_is_left_out(tmp_path):
    write_files(tmp_path, {"pyproject.toml": PROJECT, "backend.py": NOISE + "raise ValueError('no folder for the package')"})
    with pytest.raises(ToolError, match=r"^Failed to build `[^`]+`: ValueError: no folder for the package$"):
        Uv(tmp_path, {}).run(["build", "--wheel", "--offline", "--no-cache", "--python", sys.executable, "."])


OLD_BACKEND = """
import setuptools, shutil
if setuptools.VERSION != "69.0":
    raise ImportError("cannot import name 'convert_path' from 'setuptools'")
def build_wheel(folder, *_, **__):
    return shutil.copy("old-1.0-py3-none-any.whl", folder).rpartition("/")[2]
"""


@pytest.mark.slow
@pytest.mark.process
def test_an_old_source_distribution_is_built_with_an_old_setuptools(tmp_path):
    source = write_files(tmp_path / "old", {"pyproject.toml": PROJECT.replace("[]", '["setuptools"]'), "backend.py": OLD_BACKEND})
    write_wheel(source, "old", "1.0")
    with serving(tmp_path) as machines:
        machines.publish("setuptools", "69.0")
        machines.publish("setuptools", "80.0")
        path = write_files(tmp_path / "public/old", {"index.html": '<a href="old-1.0.tar.gz">a</a>'}) / "old-1.0.tar.gz"
        with tarfile.open(path, "w:gz") as archive:
            archive.add(source, "old-1.0")
        lock = (
            f'[[package]]\nname = "old"\nversion = "1.0"\ngroups = ["main"]\nfiles = [{{ hash = "sha256:{file_digest(path)}" }}]'
        )
        assert machines.run(machines.pack({"poetry.lock": lock}), "old") == ["1.0"]
