"""Which files of a folder are uploaded, and how they are packed and unpacked."""

from __future__ import annotations

import io
import os
import tarfile
from pathlib import Path

import pytest

from loggos.base.errors import InputError
from loggos.fleet.code.archive import pack, unpack
from loggos.fleet.code.folder import list_folder
from tests.fleet.code.projects import write_files


def packed(folder: Path) -> bytes:
    file = io.BytesIO()
    pack(list_folder(folder), file)
    return file.getvalue()


def test_secrets_caches_and_ignored_files_stay_behind(tmp_path: Path) -> None:
    kept = ["app.py", "keep.log", "model.bin", "sub/build"]
    skipped = [".env", "sub/.env.local", "alice.profile", ".venv/x", "sub/__pycache__/a.pyc", "a.log", "build/x", "sub/b.tmp"]
    skipped += ["env/pyvenv.cfg", "data/identity.json", "data/journal/1", "notes.txt", "key.pem", "loggos.lock"]
    folder = write_files(tmp_path / "app", dict.fromkeys(kept + skipped, ""))
    write_files(tmp_path, {".git/HEAD": "", ".gitignore": "*.pem\n"})
    write_files(folder, {".gitignore": "*.log\r\n!keep.log\r\nbuild/\r\n*.bin\r\n!.env\r\n", "sub/.gitignore": "/*.tmp"})
    (folder / ".loggosignore").write_text("notes.txt\n!model.bin\n.*ignore\n", "utf-16")
    os.mkfifo(folder / "pipe")
    assert [member.name for member in list_folder(folder)] == kept


def test_a_script_in_a_home_folder_takes_no_keys_along(tmp_path: Path) -> None:
    keys = [".ssh/id_ed25519", ".aws/credentials", ".netrc", ".local/state/loggos/jobs/job.key", "conf/secrets/authorities.json"]
    folder = write_files(tmp_path, dict.fromkeys([*keys, "words.py"], ""))
    assert [member.name for member in list_folder(folder)] == ["words.py"]


def test_equal_folders_give_equal_bytes(tmp_path: Path) -> None:
    first = write_files(tmp_path / "first", {"a.py": "1", "é/b.py": "2"})
    second = write_files(tmp_path / "second", {"é/b.py": "2", "a.py": "1", "gone/__pycache__/a.pyc": ""})
    os.utime(second / "a.py", (1, 1))
    (second / "a.py").chmod(0o600)
    assert packed(first) == packed(second)
    (second / "a.py").chmod(0o700)
    assert packed(first) != packed(second)


def test_links_and_executable_bits_survive(tmp_path: Path) -> None:
    folder = write_files(tmp_path / "app", {"bin/run": "x"})
    (folder / "bin/run").chmod(0o755)
    (folder / "run").symlink_to(folder / "bin/run")
    unpack(io.BytesIO(packed(folder)), tmp_path / "out", lambda _: True)
    assert os.readlink(tmp_path / "out/run") == "bin/run"
    assert os.access(tmp_path / "out/run", os.X_OK)
    (folder / "up").symlink_to("..")
    with pytest.raises(InputError, match="outside the uploaded folder"):
        list_folder(folder)


def test_a_large_folder_names_its_largest_files(tmp_path: Path) -> None:
    write_files(tmp_path, {"small": "x", "data/big.csv": "x" * (2 << 20)})
    with pytest.raises(InputError, match=r"at most 1 MiB .* are 'data/big.csv' \(2.0 MiB\), 'small'"):
        list_folder(tmp_path, 1 << 20)


@pytest.mark.parametrize(
    "members",
    [
        [("../escaped", tarfile.REGTYPE, "")],
        [("{outside}/escaped", tarfile.REGTYPE, "")],
        [("up", tarfile.SYMTYPE, ".."), ("up/escaped", tarfile.REGTYPE, "")],
        [("up", tarfile.SYMTYPE, ".."), ("up/escaped", tarfile.SYMTYPE, "x")],
        [("here", tarfile.SYMTYPE, "."), ("up", tarfile.SYMTYPE, "here/..")],
        [("hard", tarfile.LNKTYPE, "../x")],
        [("pipe", tarfile.FIFOTYPE, "")],
    ],
)
def test_an_unsafe_archive_is_rejected(tmp_path: Path, members: list[tuple[str, bytes, str]]) -> None:
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as archive:
        for name, kind, target in members:
            header = tarfile.TarInfo(name.format(outside=tmp_path))
            header.type = kind
            header.linkname = target
            archive.addfile(header)
    file.seek(0)
    with pytest.raises((InputError, FileExistsError)):
        unpack(file, tmp_path / "out", lambda _: True)
    assert {path.name for path in tmp_path.iterdir()} <= {"out"}


def test_a_name_that_is_not_utf_8_is_uploaded_or_ignored_like_any_other(tmp_path):
    folder = write_files(tmp_path / "project", {"caf\udce9.txt": "a", "caf\udce9.log": "", ".loggosignore": "*.log"})
    with (tmp_path / "archive").open("w+b") as file:
        pack(list_folder(folder), file)
        unpack(file, tmp_path / "copy", lambda _: True)
    assert [path.name for path in (tmp_path / "copy").glob("caf*")] == ["caf\udce9.txt"]
