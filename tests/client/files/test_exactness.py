"""Operations act on exactly what was named, and a writer or reader never loses or mixes data in silence."""

import io
import os
import pickle
from contextlib import ExitStack
from pathlib import Path

import pyarrow
import pytest
from fsspec.core import OpenFile
from fsspec.implementations.zip import ZipFileSystem
from pyarrow import parquet

from loggos.cli.fs.main import main
from loggos.client.files.filesystem import LoggosFileSystem
from tests.client.files.servers import MB
from tests.waiting import wait_for

pytestmark = pytest.mark.process


@pytest.fixture
def fs(file_server):
    return LoggosFileSystem(file_server.hosts)


def test_an_existing_name_is_no_pattern(fs, top):
    fs.pipe({f"{top}/r[1]/f": b"meant", f"{top}/r1/f": b"other"})
    fs.copy(f"{top}/r[1]", f"{top}/copy", recursive=True)
    assert fs.cat(f"{top}/r[1]/f") == fs.cat(f"{top}/copy/f") == b"meant"
    fs.rm(f"{top}/r[1]/*")
    assert fs.find(top) == [f"{top}/copy/f", f"{top}/r1/f"] and not fs.exists(f"{top}/12:30")


def test_a_pattern_with_a_final_slash_selects_only_folders(fs, top):
    fs.pipe({f"{top}/in/kept": b"", f"{top}/in/a/f": b"", f"{top}/out/kept": b""})
    fs.mv(f"{top}/in/*/", f"{top}/out")
    assert fs.find(top) == [f"{top}/in/kept", f"{top}/out/a/f", f"{top}/out/kept"]
    fs.rm(f"{top}/out/*/", recursive=True)
    assert fs.find(top) == [f"{top}/in/kept", f"{top}/out/kept"]


def test_a_folder_given_as_a_path_object_keeps_its_subfolders(fs, top, tmp_path):
    (tmp_path / "sub").mkdir()
    (tmp_path / "f").touch()
    (tmp_path / "sub/g").touch()
    fs.put(tmp_path, top, recursive=True)
    assert fs.find(top) == [f"{top}/f", f"{top}/sub/g"]


def test_a_parent_folder_is_copied_into_the_target_and_not_beside_it(fs, top, tmp_path):
    (tmp_path / "sub").mkdir()
    (tmp_path / "f").touch()
    fs.put(f"{tmp_path}/sub/..", f"{top}/in/", recursive=True)
    assert fs.find(top) == [f"{top}/in/f"]


def test_a_single_match_moves_into_the_target(fs, top):
    fs.pipe(f"{top}/in/a.csv", b"")
    fs.mv(f"{top}/in/*.csv", f"{top}/done")
    assert fs.find(top) == [f"{top}/done/a.csv"]


def test_permissions_apply_to_overwrites_and_only_to_folders_that_matter(fs, file_server, top):
    alice = LoggosFileSystem(file_server.hosts, user="alice")
    fs.makedirs(f"{top}/k/closed")
    fs.chmod(f"{top}/k/closed", 0o700)
    fs.chmod(f"{top}/k", 0o777)
    alice.pipe(f"{top}/k/d/f", bytes(MB + 1), permission=0o444, blocksize=MB)
    with pytest.raises(PermissionError):
        alice.pipe(f"{top}/k/d/f", b"new")
    assert alice.glob(f"{top}/*/d/*") == alice.find(top, on_error="omit") == [f"{top}/k/d/f"]


def test_a_close_in_an_exit_method_writes_the_file(fs, top):
    file = fs.open(f"{top}/f", "w")
    with pytest.raises(KeyError), ExitStack() as stack:
        stack.callback(lambda: file.close())
        stack.enter_context(fs.open(f"{top}/failed", "w"))
        raise KeyError
    assert fs.ls(top) == [f"{top}/f"]


def test_a_close_after_a_failed_write_raises(fs, top):
    file = fs.open(f"{top}/f", "wb", blocksize=MB, create_parent=False)
    for call in (lambda: file.write(bytes(MB)), file.close, file.close):
        with pytest.raises(FileNotFoundError):
            call()


def test_a_text_file_that_is_never_closed_replaces_nothing(fs, top):
    fs.pipe(path := f"{top}/f", b"old")
    fs.open(path, "w").write("new")
    fs.open(path, "w", compression="gzip").write("new")
    io.TextIOWrapper(fs.open(path, "wb")).write("new")
    OpenFile(fs, path, "w").open().write("new")
    assert fs.cat(path) == b"old"


def test_a_parquet_writer_that_is_never_closed_is_reported(fs, top, caplog):
    parquet.ParquetWriter(f"{top}/f", pyarrow.schema([("n", "int64")]), filesystem=fs)
    assert "was never closed" in caplog.text and not fs.exists(f"{top}/f")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_appended_text_has_one_byte_order_mark(fs, top, encoding):
    for _ in range(2):
        with fs.open(f"{top}/f", "a", encoding=encoding) as file:
            file.write("row\n")
    with io.TextIOWrapper(fs.open(f"{top}/f", "ab"), encoding) as file:  # as pandas opens it
        assert file.tell() == file.seek(0, os.SEEK_END) == fs.size(f"{top}/f")
        file.write("last\n")
    assert fs.cat(f"{top}/f") == "row\nrow\nlast\n".encode(encoding)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-32"])
def test_written_text_begins_with_its_byte_order_mark(fs, top, encoding):
    for opener in (fs.open, lambda *arguments, **options: OpenFile(fs, *arguments, **options)):
        for compression in (None, "gzip"):
            with opener(f"{top}/f", "w", encoding=encoding, compression=compression) as file:
                assert not file.seekable() or compression
                file.write("one\n")
                file.write("two\n")
            with fs.open(f"{top}/f", "rb", compression=compression) as file:
                assert file.read() == "one\ntwo\n".encode(encoding)


@pytest.mark.slow
def test_pandas_writes_utf_16_with_its_byte_order_mark(fs, top):
    import pandas as pd

    with fs.open(f"{top}/f", "wb") as file:
        pd.DataFrame({"n": [1]}).to_csv(file, encoding="utf-16", index=False)
    assert fs.cat(f"{top}/f") == "n\n1\n".encode("utf-16")


def test_an_archive_of_fsspecs_zip_file_system_is_written(fs, top):
    archive = ZipFileSystem(fs.unstrip_protocol(f"{top}/a.zip"), mode="w")
    archive.pipe("member", b"content")
    archive.close()
    del archive
    assert ZipFileSystem(fs.unstrip_protocol(f"{top}/a.zip")).cat("member") == b"content"


def test_a_pickled_reader_keeps_its_version_across_a_rewrite_in_place(fs, top):
    fs.pipe(path := f"{top}/f", b"0123")
    pickled = pickle.dumps(fs.open(path))
    assert pickle.loads(pickled).read() == b"0123"
    fs.truncate(path, 0)
    fs.pipe_file(path, b"abcd", "append")
    assert pickle.loads(pickled).read() == b"0123"


def test_a_version_that_is_not_pinned_is_never_mixed_with_the_next(fs, top):
    fs.pipe(path := f"{top}/f", b"0123")
    version = fs.api.versioned_status(path)
    fs.truncate(path, 0)
    fs.pipe_file(path, b"abcd", "append")
    with pytest.raises(OSError, match="replaced or truncated"):
        next(fs.api.read(path, version, 2, 4))


def test_an_open_file_and_a_download_outlive_the_blocks_of_an_unread_file(fs, file_server, top):
    content = os.urandom(24 * MB)
    fs.pipe({f"{top}/open": content[: 2 * MB], f"{top}/streamed": content, f"{top}/unread": content[: 2 * MB]})
    file, stream = fs.open(f"{top}/open", cache_type="none"), fs.stream(f"{top}/streamed")
    head, first = file.read(10), next(stream)
    (located,) = fs.api.get("GET_BLOCK_LOCATIONS", f"{top}/unread")["locatedBlocks"]
    (unread,) = Path(file_server.nodes[0]["data"]).glob(f"**/blocks/{located['block']['blockId']}")
    for name in ("open", "streamed", "unread"):
        fs.rm(f"{top}/{name}")
    wait_for(lambda: not unread.exists())
    assert head + file.read() == content[: 2 * MB] and first + b"".join(stream) == content


def test_the_listing_of_a_url_serves_duckdb(fs, top):
    fs.pipe(f"{top}/f", b"")
    assert [(name, name["type"]) for name in fs.ls(f"loggos://{top}")] == [(f"{top}/f", "file")]


def test_mirror_replaces_a_file_by_a_folder_and_reports_odd_names(fs, file_server, top, tmp_path, capsys):
    (source := tmp_path / "db::1").joinpath("x").mkdir(parents=True)
    for name in (b"x/f", b"y", b"caf\xe9", b"red\x1b"):
        (source / os.fsdecode(name)).touch()
    fs.pipe({f"{top}/x": b"", f"{top}/y/f": b""})
    assert main(["mirror", "--delete", str(source), f"loggos://{top}", "--cluster", file_server.hosts]) == 1
    errors = capsys.readouterr().err
    assert "caf\\xe9" in errors and "\x1b" not in errors
    assert fs.find(top) == [f"{top}/x/f", f"{top}/y"]


def test_put_does_not_leave_out_a_linked_folder_in_silence(fs, top, tmp_path):
    (tmp_path / "photos").mkdir()
    (tmp_path / "photos/a").write_text("a")
    (tmp_path / "site").mkdir()
    (tmp_path / "site/photos").symlink_to(tmp_path / "photos")
    with pytest.raises(OSError, match=r"would arrive empty.*site/photos"):
        fs.put(str(tmp_path / "site"), f"{top}/site", recursive=True)
    assert not fs.exists(f"{top}/site")


def test_put_reports_odd_names_and_copies_the_rest(fs, file_server, top, tmp_path, capsys):
    for name in (b"caf\xe9", b"red\x1b", b"z"):
        (tmp_path / os.fsdecode(name)).touch()
    assert main(["put", str(tmp_path), f"{top}/cli", "--cluster", file_server.hosts]) == 1
    errors = capsys.readouterr().err
    assert "caf\\xe9" in errors and "red\\x1b" in errors and "\x1b" not in errors
    with pytest.raises(OSError, match="not UTF-8"):
        fs.put(str(tmp_path), f"{top}/api", recursive=True)
    assert fs.find(top) == [f"{top}/api/z", f"{top}/cli/z"]
