"""A replica's files reach a folder, and that folder a volume."""

import io
import os
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest

from loggos.cli.exit_codes import CommandError
from loggos.cli.fleet.save import Replica
from loggos.deployment.artifacts.uploads import upload_data
from loggos.fleet.api.endpoints.written import Chunk
from loggos.fleet.runner.written_files import read_written
from loggos.fleet.volumes.archive import unpack

CHUNK_BYTES = 4096


def replica(home, before_read=lambda: None):
    def send(request, **_):
        before_read()
        data = read_written(home, 2**22 + 1, os.fsdecode(request.arguments.path), request.arguments.offset, CHUNK_BYTES)
        return Chunk(data or b"", exists=data is not None, is_last=len(data or b"") < CHUNK_BYTES)

    return Replica(SimpleNamespace(send=send), "web", 1)


@pytest.fixture
def database(tmp_path):
    (tmp_path / "work").mkdir()
    with closing(sqlite3.connect(tmp_path / "work/notes.db", isolation_level=None)) as opened:
        opened.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; CREATE TABLE notes AS SELECT 1 AS number")
        yield opened


def test_a_database_with_its_wal_becomes_one_file_that_a_volume_can_be_filled_from(tmp_path, database):
    saved = tmp_path / "saved"
    replica(tmp_path).save(b"notes.db", saved, is_database=True)
    assert replica(tmp_path).save(b"media/deleted.jpg", saved, is_database=False) is None
    received = io.BytesIO()

    def receive(request, **_):
        received.write(request.arguments.data)
        return {"is_stored": received.tell() == request.arguments.size_bytes, "offset": received.tell()}

    upload_data(saved, SimpleNamespace(send=receive))
    (tmp_path / "copy.tar.gz").write_bytes(received.getvalue())
    volume = tmp_path / "volume"
    volume.mkdir()
    unpack(tmp_path / "copy.tar.gz", volume)
    assert [path.name for path in volume.rglob("*") if path.is_file()] == ["notes.db"]
    with closing(sqlite3.connect(volume / "notes.db")) as restored:
        assert restored.execute("SELECT number FROM notes").fetchall() == [(1,)]


def test_a_database_that_keeps_changing_is_not_passed_off_as_saved(tmp_path, database):
    database.execute("PRAGMA journal_mode = DELETE")
    busy = replica(tmp_path, lambda: database.execute("UPDATE notes SET number = number + 1"))
    with pytest.raises(CommandError, match="kept changing"):
        busy.save(b"notes.db", tmp_path / "saved", is_database=True)
