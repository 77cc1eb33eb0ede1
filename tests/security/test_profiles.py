"""Profile files as people save them, and which addresses a client takes from a profile. No test here opens a connection."""

from __future__ import annotations

import os
import pickle
import stat
import subprocess
import sys

import pytest
import typer
from msgspec.structs import replace

from loggos import DistributedLock
from loggos.base.errors import ConfigError
from loggos.cli.framework import DEFAULT_CHOICE, ClusterOption, run_command
from loggos.client.cluster import DEFAULT_HOSTS, make_session
from loggos.client.resolver.target import DEFAULT_CLUSTER
from loggos.jobs.shipping import pickle_by_value
from loggos.security.certificates import create_authority
from loggos.security.profile import Profile, load_profile
from tests.own_logs import own_records

AUTHORITY = create_authority("test", 1_700_000_000)
PROFILE = Profile(("production.test:1",), ("production.test:2",), "alice", "0f" * 16, AUTHORITY.certificate)


@pytest.fixture
def path(tmp_path):
    PROFILE.save(tmp_path / "alice.profile")
    return tmp_path / "alice.profile"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_an_editor_on_windows_may_save_it(path, encoding):
    path.write_text("# für Alice\n" + path.read_text(), encoding=encoding, newline="\r\n")
    assert load_profile(path) == PROFILE


def test_the_ca_may_be_a_file_beside_it(path):
    path.write_text(path.read_text().partition("ca = ")[0] + 'ca = "tls/ca.pem"\n')
    with pytest.raises(ConfigError, match=r"cannot read the CA file of the profile .*: No such file"):
        load_profile(path)
    (path.parent / "tls").mkdir()
    (path.parent / "tls/ca.pem").write_text(f"subject=Zürich\n{AUTHORITY.key}{AUTHORITY.certificate}", newline="\r\n")
    assert load_profile(path) == PROFILE


def test_a_path_that_is_no_profile_gives_one_line_without_the_secret(path, tmp_path):
    os.mkfifo(tmp_path / "pipe")
    replace(PROFILE, cluster=(), consoles=()).save(tmp_path / "empty")
    cases = {
        path.read_text(): "take a path",
        "~no-such-user-0/alice.profile": "No such file",
        tmp_path / "pipe": "is a pipe",
        tmp_path: "Is a directory",
        tmp_path / "empty": "has no addresses",
    }
    for given, cause in cases.items():
        with pytest.raises(ConfigError, match=cause) as caught:
            load_profile(given)
        assert PROFILE.secret not in str(caught.value) and "\n" not in str(caught.value)


def test_a_profile_that_everyone_can_read_works_with_one_warning(path, caplog):
    path.chmod(0o640)
    assert load_profile(path) == PROFILE and not own_records(caplog)
    path.chmod(0o644)
    assert load_profile(path) == load_profile(path) == PROFILE
    (record,) = own_records(caplog)
    assert "chmod o=" in record.getMessage()
    PROFILE.save(path)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_an_updated_profile_stays_readable_for_its_application(path, tmp_path):
    owner = (1234, 1234) if os.geteuid() == 0 else (os.geteuid(), path.stat().st_gid)
    os.chown(path, *owner)
    path.chmod(0o640)
    (tmp_path / "link").symlink_to(path)
    replace(PROFILE, secret="rotated").save(tmp_path / "link")
    status = path.stat()
    assert (load_profile(path).secret, status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode)) == ("rotated", *owner, 0o640)


def test_sudo_gives_a_profile_to_its_caller_only_in_a_directory_of_that_user(path, tmp_path):
    caller, stranger = (1234, 1235) if os.geteuid() == 0 else (os.geteuid(), os.geteuid())
    copies = {tmp_path / "own/copy": caller, tmp_path / "foreign/copy": stranger}
    for copy, owner in copies.items():
        copy.parent.mkdir()
        os.chown(copy.parent, owner, -1)
    script = "import sys, loggos.security.profile as p; [p.load_profile(sys.argv[1]).save(each) for each in sys.argv[2:]]"
    subprocess.run([sys.executable, "-c", script, path, *copies], env={**os.environ, "SUDO_UID": str(caller)}, check=True)
    assert [copy.stat().st_uid for copy in copies] == [caller, os.geteuid()]


def test_a_profile_replaces_only_an_address_that_was_left_out(path):
    hosts_of = lambda hosts: make_session(hosts, 10, None, (), {}, path).hosts
    assert hosts_of(DEFAULT_HOSTS) == hosts_of(DistributedLock(path="/lock").hosts) == "production.test:1"
    assert hosts_of("127.0.0.1:2181") == "127.0.0.1:2181"

    app = typer.Typer()
    chosen = []

    @app.command()
    def choose(cluster: ClusterOption = DEFAULT_CHOICE):
        chosen.append(cluster.hosts)

    run_command(app, ["--profile", str(path), "--cluster", DEFAULT_CLUSTER], "choose")
    run_command(app, ["--profile", str(path)], "choose")
    assert chosen == [DEFAULT_CLUSTER, os.environ.get("LOGGOS_CLUSTER", "production.test:1")]


def test_a_jobs_code_cannot_carry_a_secret_into_its_files():
    profile = PROFILE
    with pytest.raises(pickle.PicklingError, match="a Profile holds a secret"):
        pickle_by_value(lambda line: (profile.user, line))


def test_the_key_ssh_is_written_only_if_it_has_destinations_and_may_be_one_string(path):
    assert "ssh =" not in path.read_text()
    path.write_text('ssh = "root@a"\n' + path.read_text())
    assert load_profile(path).ssh == ("root@a",)
    through_ssh = replace(PROFILE, ssh=("alias", "ssh://root@b:2222", "root@fd00::1", "me@example.com@c"))
    through_ssh.save(path)
    assert load_profile(path) == through_ssh


@pytest.mark.parametrize(
    ("destination", "cause"),
    [
        ("-v", "starts with '-'"),
        ("root@-v", "starts with '-'"),
        ("root@a -p 2222", "white space"),
        ("a\n", "control character"),
        ("", "names no host"),
        ("root@a:2222", "write ssh://root@a:2222"),
        ("[fd00::1]:2222", r"write ssh://\[fd00::1\]:2222"),
    ],
)
def test_an_ssh_destination_that_ssh_would_misread_is_refused(path, destination, cause):
    replace(PROFILE, ssh=(destination,)).save(path)
    with pytest.raises(ConfigError, match=f"the key ssh in the profile .*{cause}"):
        load_profile(path)
