"""Finding PostgreSQL's programs, whatever a removed package has left behind, and the pg_isready that Patroni gets."""

import subprocess

import pytest

from loggos.databases.postgres.instance.programs import installed_versions, write_patient_isready


def server_in(folder):
    (folder / "bin").mkdir(parents=True)
    return folder / "bin/postgres"


@pytest.fixture
def installed(tmp_path):
    server = server_in(tmp_path / "usr/lib/postgresql/17")
    server.touch(0o755)
    return {17: server.parent}


@pytest.mark.parametrize("prefix", ["usr/local", "usr/pgsql-18"])
@pytest.mark.parametrize("target", ["removed", "postgres"])
def test_a_link_that_leads_nowhere_is_ignored(tmp_path, installed, prefix, target):
    server_in(tmp_path / prefix).symlink_to(target)
    assert installed_versions(tmp_path) == installed


@pytest.mark.parametrize("mode", [0o755, 0o644])
def test_a_program_that_does_not_run_is_ignored_and_logged(tmp_path, installed, mode, caplog):
    server = server_in(tmp_path / "usr/local")
    server.write_text("#!/bin/sh\necho 'error while loading shared libraries: libicuuc.so.67' >&2; exit 127\n")
    server.chmod(mode)
    assert installed_versions(tmp_path) == installed
    assert f"ignoring {server}" in caplog.text


@pytest.mark.slow
def test_only_the_first_pg_isready_waits_for_the_server(tmp_path):
    programs = tmp_path / "it's bin"
    programs.mkdir()
    calls = tmp_path / "calls"
    # Only its third call succeeds.
    (programs / "pg_isready").write_text(f'#!/bin/sh\necho "$@" >> {calls}; [ $(wc -l < {calls}) -eq 3 ] || exit 2\n')
    (programs / "pg_isready").chmod(0o755)
    script = write_patient_isready(programs, tmp_path)
    assert [subprocess.call([script, "-p", "1"]) for _ in range(2)] == [0, 2]
    assert calls.read_text().splitlines() == [*["-q -p 1"] * 3, "-p 1"]
