"""Neither a mirror nor a job takes a folder that it could not list for an empty one."""

import os
import subprocess
import sys
from pathlib import Path

import fsspec
import pytest
from fsspec.implementations.local import LocalFileSystem

import loggos
from loggos.base.extras import missing_extra
from loggos.client.files.directory_sync import DirectoryMirror
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.host.processes import child_environment
from tests.client.files.buckets import files_in, mirror
from tests.jobs.kit import apart, outcome, text, words
from tests.reserved_ports import free_ports

ROOT = str(Path(__file__).parents[3])


class Guarded(LocalFileSystem):
    protocol = "guarded"

    @classmethod
    def _strip_protocol(cls, path):
        return super()._strip_protocol(path.removeprefix("guarded://"))

    def ls(self, path, **more):
        if path.endswith("shut"):
            raise PermissionError(13, "Permission denied", path)
        return super().ls(path, **more)


class Caseless(LocalFileSystem):
    """Like the default file system of macOS, it keeps the case of a name, and ignores it when it looks the name up."""

    protocol = "caseless"

    @classmethod
    def _strip_protocol(cls, path):
        folder, name = os.path.split(super()._strip_protocol(os.fspath(path).removeprefix("caseless://")))
        names = os.listdir(folder) if os.path.isdir(folder) else []
        return os.path.join(folder, next((each for each in names if each.lower() == name.lower()), name))


@pytest.fixture
def top(tmp_path):
    fsspec.register_implementation("guarded", Guarded)
    for folder in ("in/open", "in/shut", "elsewhere", "copy"):
        (tmp_path / folder).mkdir(parents=True)
        (tmp_path / folder / "f").write_text("word")
    with apart(tmp_path):
        yield tmp_path


def test_a_mirror_stops(top):
    with pytest.raises(PermissionError):
        DirectoryMirror(f"guarded://{top}/in", f"{top}/copy")


@pytest.mark.parametrize("pattern", ["", "/*/f", "/**/f"])
def test_a_job_stops_but_not_for_what_its_pattern_leaves_out(top, pattern):
    with pytest.raises(loggos.JobError, match=r"Permission denied.*shut"):
        outcome(words, "out", f"guarded://{top}/in{pattern}")
    outcome(words, "out", f"guarded://{top}/in/o*/f")
    assert text("out") == "word\t1\n"


def test_links_to_folders_are_followed_but_nothing_is_deleted_behind_one(top):
    (top / "in/link").symlink_to(top / "elsewhere")
    (top / "copy/other").symlink_to(top / "elsewhere")
    steps = DirectoryMirror(f"{top}/in", f"{top}/copy")
    assert (sorted(steps.sizes), steps.surplus) == (["link/f", "open/f", "shut/f"], ["f"])
    outcome(words, "out", "in/*/f")
    assert text("out") == "word\t3\n"
    (top / "in/loop").symlink_to(top / "in")
    with pytest.raises(OSError, match="its own parent directories"):
        DirectoryMirror(f"{top}/in", f"{top}/copy")


def test_a_copy_is_not_deleted_under_the_name_that_it_has_replaced(top):
    fsspec.register_implementation("caseless", Caseless)
    (top / "elsewhere/f").rename(top / "elsewhere/F")
    assert "`F': the target took the copy, but does not list it" in mirror(
        top / "elsewhere", f"caseless://{top}/copy", "--delete", code=1
    )
    assert files_in(top / "copy") == {"f": b"word"}


def test_a_pipe_is_named_as_not_copied(top):
    os.mkfifo(top / "in/pipe")
    assert "`pipe': a pipe, socket or device cannot be copied" in mirror(top / "in", top / "copy", "--delete", code=1)
    assert sorted(files_in(top / "copy")) == ["f", "open", "open/f", "shut", "shut/f"]


def test_an_upload_stops_at_a_folder_that_it_cannot_list(top):
    """Root can list any folder, except one whose path is too long."""
    folder = os.open(top / "in", os.O_RDONLY)
    for _ in range(20):
        os.mkdir("d" * 250, dir_fd=folder)
        below = os.open("d" * 250, os.O_RDONLY, dir_fd=folder)
        os.close(folder)
        folder = below
    os.close(folder)
    with pytest.raises(OSError, match="name too long"):
        LoggosFileSystem(webhdfs=f"127.0.0.1:{free_ports(1)[0]}").put(f"{top}/in", ["/copy"], recursive=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "call", ["main(['mirror', 's3://bucket/in', 'copy'])", "words.run('s3://bucket/in', 'out', engine='inline')"]
)
def test_s3_without_s3fs_names_the_extra(top, call):
    imports = "from loggos.cli.fs.main import main; from tests.jobs.kit import words"
    program = f"import sys; sys.path.insert(0, {ROOT!r}); sys.modules['s3fs'] = None; {imports}; {call}"
    done = subprocess.run([sys.executable, "-c", program], env=child_environment(), capture_output=True, text=True, check=False)
    assert missing_extra("s3://bucket/in", "backup") in done.stderr
