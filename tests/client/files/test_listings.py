"""Neither a mirror nor a job takes a folder that it could not list for an empty one."""

import fsspec
import pytest
from fsspec.implementations.local import LocalFileSystem

import loggos
from loggos.client.files.directory_sync import DirectoryMirror
from tests.jobs.kit import apart, outcome, text, words


class Guarded(LocalFileSystem):
    protocol = "guarded"

    @classmethod
    def _strip_protocol(cls, path):
        return super()._strip_protocol(path.removeprefix("guarded://"))

    def ls(self, path, **more):
        if path.endswith("shut"):
            raise PermissionError(13, "Permission denied", path)
        return super().ls(path, **more)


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
    mirror = DirectoryMirror(f"{top}/in", f"{top}/copy")
    assert (sorted(mirror.sizes), mirror.surplus) == (["link/f", "open/f", "shut/f"], ["f"])
    outcome(words, "out", "in/*/f")
    assert text("out") == "word\t3\n"
    (top / "in/loop").symlink_to(top / "in")
    with pytest.raises(OSError, match="its own parent directories"):
        DirectoryMirror(f"{top}/in", f"{top}/copy")
