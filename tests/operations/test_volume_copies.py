"""When the copy of a volume is stored in Loggos files."""

import pytest

from loggos.base.disk_ladder import DiskLadder
from loggos.base.errors import LoggosError
from loggos.operations.code_store import StoredArchives

GIB = 1 << 30


class Files:
    """Three nodes with 100 GiB each, and one stored file. It refuses uploads, by which a test sees that one has begun."""

    def __init__(self, stored, free_bytes=50 * GIB, missing=()):
        self._stored = stored
        self._replies = {
            "FSCK": {"missing": missing},
            "GETNODES": [{"live": True, "capacity": 100 * GIB, "free": free_bytes}] * 3,
            "GETSERVERDEFAULTS": {"replication": 3},
        }
        self.modified_ms = 0

    def get(self, operation, path="/"):
        return self._replies[operation]

    def versioned_status(self, path):
        return {"length": len(self._stored)}

    def read(self, path, status, start, end):
        return [self._stored[start:end]]

    def set(self, operation, path, modificationtime=0, **_):
        if operation != "SETTIMES":
            raise OSError("an upload has begun")
        self.modified_ms = modificationtime


def put(files, tmp_path, content):
    (tmp_path / "copy").write_bytes(content)
    StoredArchives(files, files, is_private=True).put_copy("/fleet/volumes/copy", tmp_path / "copy", 7)


def test_an_unchanged_copy_only_gets_its_time_even_on_full_disks(tmp_path):
    files = Files(b"a" * 1_000, free_bytes=0)
    put(files, tmp_path, b"a" * 1_000)
    assert files.modified_ms == 7


@pytest.mark.parametrize("files", [Files(b"b" * 1_000), Files(b"a" * 1_000, missing=[{"block": 1}])], ids=["changed", "damaged"])
def test_a_copy_that_has_changed_or_lacks_a_block_is_stored_again(tmp_path, files):
    with pytest.raises(OSError, match="an upload has begun"):
        put(files, tmp_path, b"a" * 1_000)


def test_a_copy_may_not_take_most_of_the_free_space(tmp_path):
    files = Files(b"", free_bytes=DiskLadder.of(100 * GIB).reserve + 1_500)
    with pytest.raises(LoggosError, match="more than half of their free space"):
        put(files, tmp_path, b"a" * 1_000)
