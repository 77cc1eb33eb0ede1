"""`loggos fs` where it is more than `hdfs dfs`; the rest is held to Hadoop's own in tests/interop/files."""

import json
import re
import subprocess
import sys
import threading
import time

import fsspec
import pytest

from loggos.base.errors import ClientError
from loggos.cli.fs.main import main
from loggos.cli.fs.shell import FsShell
from loggos.cli.fs.transfers import open_transfers
from loggos.client.files.atomic_write import temporary_path
from loggos.client.files.filesystem import LoggosFileSystem
from loggos.client.files.transfers import Transfer
from loggos.host.processes import child_environment
from tests.client.files.servers import file_server, top, with_trash
from tests.jobs.kit import tree

__all__ = ["file_server", "top", "with_trash"]
pytestmark = pytest.mark.process


@pytest.fixture
def fs(file_server, capsys):
    def run(words, code=0):
        found, said = main([*words.split(), "--cluster", file_server.hosts]), "".join(capsys.readouterr())
        assert found == code, said
        return said

    return run


def test_a_mirror_there_and_back_copies_only_what_differs(fs, top, tmp_path):
    (here := tmp_path / "here").joinpath("empty").mkdir(parents=True)
    for name in ("a[1]", "a1", "c"):
        (here / name).write_bytes(name.encode() * 600_000)
    there = f"mirror --json {here} loggos://{top}"
    assert json.loads(fs(there)) == {"copied": 3, "same": 0, "deleted": 0}
    (here / "c").write_bytes(b"d" * 600_000)
    (here / "a[1]").unlink()
    assert fs(f"{there} --delete --dry-run") == fs(f"{there} --delete") == '{"copied": 1, "same": 1, "deleted": 1}\n'
    fs(f"mirror loggos://{top} {tmp_path}/back")
    fs(f"get {top} {tmp_path}/got")
    assert tree(tmp_path / "back") == tree(tmp_path / "got") == tree(here) and (tmp_path / "back/empty").is_dir()
    assert "No such file" in fs(f"mirror --delete {here}/absent loggos://{top}", 1)
    with pytest.raises(ClientError, match="is inside the other"):
        fs(f"mirror {here} {here}/empty")


@pytest.mark.parametrize("flag", ["--delete", "--delete --dry-run"])
def test_mirror_refuses_overlapping_folders_under_another_address(fs, file_server, top, flag):
    files = LoggosFileSystem(file_server.hosts)
    files.pipe(f"{top}/in/f", b"only copy")
    alias = f"loggos://{file_server.hosts.replace('127.0.0.1', 'localhost')}"
    for source, target in (("/in", ""), ("", "/in"), ("", "/absent"), ("", "")):
        with pytest.raises(ClientError, match="is inside the other"):
            fs(f"mirror {flag} loggos://{top}{source} {alias}{top}{target}")
    assert files.find(top, withdirs=True) == [top, f"{top}/in", f"{top}/in/f"]


def test_mirror_copies_to_the_same_path_of_another_file_system(fs, file_server, top):
    LoggosFileSystem(file_server.hosts).pipe(f"{top}/f", b"new")
    memory = fsspec.filesystem("memory")
    memory.pipe(f"{top}/surplus", b"old")
    fs(f"mirror --delete loggos://{top} memory://{top}")
    assert memory.cat(f"{top}/*") == {f"{top}/f": b"new"}
    memory.rm(top, recursive=True)


def test_mirror_restores_a_folder_from_its_snapshot(fs, top):
    for words in ("touch {0}/a", "snapshot allow {0}", "snapshot create {0} s", "mv {0}/a {0}/b"):
        fs(words.format(top))
    fs(f"mirror --delete loggos://{top}/.snapshot/s loggos://{top}")
    assert fs(f"find {top}").split() == [top, f"{top}/a"]


def test_mirror_does_not_take_a_chroot_for_a_folder(file_server, top, tmp_path):
    (tmp_path / "f").touch()
    assert main(["mirror", str(tmp_path), f"loggos://{top}", "--cluster", f"{file_server.hosts}/chroot"]) == 0
    assert LoggosFileSystem(file_server.hosts).find(top) == [f"{top}/f"]


def test_a_broken_link_stops_no_other_file_of_a_mirror(tmp_path, capsys):
    source, target = tmp_path / "source", tmp_path / "target"
    source.mkdir()
    (target / "unmounted").mkdir(parents=True)
    (target / "unmounted/kept").touch()
    (source / "f").touch()
    for link in (source / "unmounted", target / "f", target / "surplus"):
        link.symlink_to("nowhere")
    assert main(["mirror", "--delete", str(source), str(target)]) == 1
    assert "unmounted': the symbolic link is broken" in capsys.readouterr().err
    assert (target / "f").is_file() and (target / "unmounted/kept").exists()
    (source / "unmounted").unlink()
    assert main(["mirror", "--delete", str(source), str(target)]) == 0
    assert [path.name for path in target.iterdir()] == ["f"]


def test_the_draft_of_a_killed_writer_does_not_stop_a_mirror_from_deleting(fs, file_server, top, tmp_path):
    files = LoggosFileSystem(file_server.hosts)
    files.pipe({f"{top}/a/f": b"", temporary_path(f"{top}/b/f"): b""})
    fs(f"mirror --delete {tmp_path} loggos://{top}")
    assert files.ls(top) == [f"{top}/b"]


def test_braces_in_an_existing_folder_are_no_pattern(fs, top):
    fs(f"touch {top}/{{a}}/x {top}/{{a}}/y {top}/a/x")
    fs(f"rm {top}/{{a}}/{{x,z}} {top}/{{a}}/y*")
    assert fs(f"find {top}").split() == [top, f"{top}/a", f"{top}/a/x", f"{top}/{{a}}"]


def test_snapshots_and_quotas(fs, top):
    for words in ("touch {0}/a", "snapshot allow {0}", "snapshot create {0} s", "mv {0}/a {0}/b", "quota --names 2 {0}"):
        fs(words.format(top))
    assert fs(f"snapshot diff {top} s") == "M\t.\nR\t./a -> ./b\n" and fs(f"snapshot ls {top}") == f"{top}/.snapshot/s\n"
    assert "quota" in fs(f"mkdir {top}/c", 1) and fs(f"count -q {top}").split()[:4] == ["2", "0", "none", "inf"]


def test_the_health_of_the_cluster(fs):
    assert "/ is healthy" in fs("fsck") and "balanced" in fs("balance") and "begun" in fs("scrub") and "Available" in fs("df -h")
    fs("maintenance 1")
    assert "maintenance" in fs("nodes") and "stores no files" in fs("decommission 9", 1)
    fs("recommission 1")
    assert json.loads(fs("nodes --json"))[0]["mode"] == "service"


def test_without_a_home_ls_shows_the_root_and_a_mode_may_look_like_a_flag(fs, top):
    fs(f"touch {top}")
    fs(f"chmod -w {top}")
    assert top in fs("ls") and fs(f"stat %a {top}") == "444\n"


def test_the_user_that_runs_the_node_is_its_superuser_whatever_the_environment_says():
    program = "from loggos.testing import start_cluster as s\nwith s(files=True) as c, c.connect() as k: k.fs.mkdir('/mine')"
    subprocess.run([sys.executable, "-c", program], env=child_environment() | {"LOGNAME": "someone"}, check=True)


def test_another_writers_draft_is_not_copied(fs, top, tmp_path):
    (tmp_path / "a").write_text("a")
    for name in (f"{top}/a", temporary_path(f"{top}/b")):
        fs(f"put {tmp_path}/a {name}")
    fs(f"getmerge {top} {tmp_path}/merged")
    fs(f"get {top} {tmp_path}/got")
    assert tree(tmp_path) == dict.fromkeys(["a", "merged", "got/a"], b"a")


def test_the_trash_takes_a_folder_where_it_has_a_file(with_trash, capsys):
    host, port = with_trash.split(":")
    for words in ("touch /out", "rm /out", "mkdir -p /out/d", "touch /out/d/part", "rm /out/d/part"):
        assert main([*words.split(), "--cluster", f"{host}:{int(port) - 2}"]) == 0
    assert re.search(r"/Current/out\d+/d/part", capsys.readouterr().out)


def test_a_pattern_that_matches_the_trash_does_not_delete_what_it_moves_there(with_trash):
    host, port = with_trash.split(":")
    files = LoggosFileSystem(webhdfs=with_trash)
    home = f"/user/{files.api.user}"
    names = [f"kept-{number}" for number in range(20)]
    files.pipe({f"{home}/{name}": b"x" for name in (".Trash/old", *names)})
    assert main(["rm", "-r", f"{home}/*", "--cluster", f"{host}:{int(port) - 2}"]) == 0
    assert files.find(home) == sorted(f"{home}/.Trash/Current{home}/{name}" for name in names)


def test_a_folder_that_may_not_be_listed_is_not_taken_for_an_empty_one(fs, top, file_server):
    for words in ("mkdir -p {0}/a/shut", "touch {0}/a/shut/f", "chmod 700 {0}/a/shut"):
        fs(words.format(top))
    assert f"{top}/a/shut/f" in fs(f"ls {top}/*/s?ut/[^g]")
    with pytest.raises(PermissionError):
        LoggosFileSystem(file_server.hosts, user="eve").find(top)


def test_many_files_are_copied_and_each_that_fails_is_named(fs, top, tmp_path):
    (here := tmp_path / "here").joinpath("deep").mkdir(parents=True)
    for number in range(60):
        (here / ("deep" if number % 2 else "") / str(number)).write_bytes(b"%d" % number * (10**6 if number == 33 else number))
    fs(f"put {here} {top}/")
    fs(f"cp -t 3 {top}/here {top}/copy")
    fs(f"get {top}/copy {tmp_path}/back")
    assert tree(tmp_path / "back") == tree(here)
    (here / "dangling").symlink_to("nowhere")
    said = fs(f"put {here} {top}", 1)
    assert said.count("File exists") == 60 and "dangling': No such file" in said


def test_small_files_go_together_but_not_those_with_one_target():
    shell, both, order = FsShell("put", "127.0.0.1:1", as_json=False), threading.Barrier(2, timeout=60), []
    with open_transfers(shell, "2") as copies:
        for name in "ab":
            copies.add(Transfer(name, name, 1, lambda callback: both.wait()))
        copies.add(Transfer("slow", "c", 1, lambda callback: (time.sleep(0.1), order.append("slow"))))
        copies.add(Transfer("quick", "c", 1, lambda callback: order.append("quick")))
    assert order == ["slow", "quick"]


def test_a_pattern_with_a_final_slash_removes_only_folders(fs, file_server, top):
    remote = LoggosFileSystem(file_server.hosts)
    remote.pipe({f"{top}/kept": b"1", f"{top}/folder/gone": b"2"})
    fs(f"rm -r {top}/*/")
    assert remote.find(top) == [f"{top}/kept"]


def test_fsck_counts_one_in_the_singular(fs, file_server, top):
    LoggosFileSystem(file_server.hosts).pipe(f"{top}/f", b"x")
    assert fs(f"fsck {top}").startswith("1 file in 1 directory, 1 byte in 1 block\n")


def test_a_recursive_chmod_opens_each_directory_before_it_lists_it(fs, file_server, top):
    def as_eve(words):
        command = [sys.executable, "-m", "loggos", "fs", *words.split(), "--cluster", file_server.hosts]
        return subprocess.run(command, env=child_environment() | {"HADOOP_USER_NAME": "eve"}, capture_output=True, text=True)

    files = LoggosFileSystem(file_server.hosts)
    files.pipe({f"{top}/{outer}/{inner}/f": b"x" for outer in "abc" for inner in "abcdefghijk"})
    fs(f"chown -R eve {top}")
    fs(f"chmod -R 000 {top}")
    assert "Permission denied" in as_eve(f"ls -R {top}").stderr
    assert as_eve(f"chmod -R 700 {top}").returncode == 0
    assert {info["permission"] for info in files.find(top, withdirs=True, detail=True).values()} == {"700"}
    assert fs(f"ls -R -C {top}").split() == files.find(top, withdirs=True)[1:]


def test_many_paths_are_reported_in_order_and_the_first_of_two_moves_to_one_name_wins(fs, file_server, top):
    files = LoggosFileSystem(file_server.hosts)
    names = [f"{number:02}" for number in range(30)]
    files.pipe({f"{top}/from/{name}/f": name.encode() for name in names})
    assert fs(f"cat {top}/from/*/f") == "".join(names)
    assert fs(f"du {top}/from").split()[2::3] == [f"{top}/from/{name}" for name in names]
    assert fs(f"mv {top}/from/*/f {top}/", 1).count("File exists") == 29
    assert files.cat(f"{top}/f") == b"00"
    assert fs(f"rm -skipTrash {top}/from/*/f").splitlines() == [f"Deleted {top}/from/{name}/f" for name in names[1:]]
