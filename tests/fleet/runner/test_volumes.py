"""Volumes on a real runner: their lock, their owners, and commands that must not be root."""

import itertools
import os
import signal
import sys
import tarfile
from dataclasses import replace

import pytest

from loggos.fleet.runner.helpers import FIRST_HELPER
from loggos.fleet.runner.interface import VOLUME_MISSING, Launch, RunnerUnavailableError, VolumeMount
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.processes import children, descendants, read_process, send_signal
from loggos.fleet.runner.protocol import OPTIONAL_FIELDS, launch_to_json
from loggos.fleet.runner.settings import BLOCK_IDS, IDS
from loggos.fleet.runner.trees import STEP_FILES
from loggos.fleet.runner.volumes import Volumes
from loggos.fleet.volumes.archive import unpack
from tests.fleet.image_archives import busybox_layer, oci_members, write_archive
from tests.fleet.runner.harness import is_running, may_change_users, may_run_containers, runner_in, runner_listens
from tests.fleet.runner.test_accounts import PYTHON, launcher_in, output_of
from tests.fleet.volumes.kit import SHOP, orders
from tests.waiting import wait_for

pytestmark = pytest.mark.process
needs_users = pytest.mark.skipif(not may_change_users(), reason="cannot run processes as other users")

# Leaves a process with its own session, and without descriptors or variables.
DAEMON = "cd /; setsid env -i sh -c 'trap \"\" TERM; echo $$; exec sleep 600 <&- >&- 2>&-' &"
COUNT = "echo >> $LOGGOS_VOLUME_DATA/runs; wc -l < $LOGGOS_VOLUME_DATA/runs"
_numbers = itertools.count()


def created(runner, **fields):
    volume = VolumeMount(f"data-{next(_numbers)}", "data", **fields)
    runner.call("create_volume", volume.key)
    return volume


def test_a_volume_lasts_until_it_is_deleted_and_is_then_missing(polling):
    volume = created(polling)
    assert output_of(polling, COUNT, volumes=(volume,)) == ["1"]
    polling.call("create_volume", volume.key)
    assert output_of(polling, ["ls", "$LOGGOS_VOLUME_DATA"], volumes=(volume,)) == ["runs"]
    for number in range(2_500):
        (polling.layout.volume(volume.key) / str(number)).write_bytes(b"x" * 1000)
    wait_for(lambda: any(each.key == volume.key and (each.used_bytes or 0) > 2_500_000 for each in polling.call("volumes")))
    assert polling.call("delete_volume", volume.key) and polling.call("delete_volume", volume.key)
    wait_for(lambda: not list(polling.layout.volumes.glob(".*")))
    assert polling.ended(polling.start("true", volumes=(volume,))).detail.startswith(VOLUME_MISSING)
    with pytest.raises(RunnerUnavailableError, match="malformed"):
        polling.call("delete_volume", "../logs")


def test_a_large_volume_rests_between_two_measurements(tmp_path):
    volumes = Volumes(Layout(tmp_path))
    volumes.create("data")
    for number in range(2 * STEP_FILES):
        (tmp_path / "volumes/data" / str(number)).touch()
    volumes.usage(0)
    while volumes.is_busy:
        volumes.advance()
    assert volumes.usage(0)[0].used_bytes is not None and not volumes.is_busy
    assert volumes.usage(60_000) and volumes.is_busy


def test_a_restart_in_place_does_not_create_a_missing_volume(polling):
    task = polling.start("mkdir -p $LOGGOS_VOLUME_DATA; rmdir $LOGGOS_VOLUME_DATA", volumes=(created(polling),), restarts=True)
    polling.wait(task, lambda status: status.exit and status.exit.detail.startswith(VOLUME_MISSING))
    polling.call("stop", task)


def test_a_volume_is_locked_until_the_last_process_has_exited(polling):
    volume = created(polling)
    task = polling.start(f"{DAEMON} sleep 600", volumes=(volume,))
    [daemon] = polling.printed_processes(task)
    polling.call("stop", task)
    polling.wait(task, lambda status: status.phase == "stopping")
    with pytest.raises(RunnerUnavailableError, match=f"in use by task {task}"):
        polling.start(COUNT, volumes=(volume,))
    assert not polling.call("delete_volume", volume.key)
    assert output_of(polling, COUNT, volumes=(VolumeMount(volume.key, "data", is_shared=True),)) == ["1"]
    send_signal(daemon, signal.SIGKILL)
    polling.ended(task)
    assert output_of(polling, COUNT, volumes=(volume,)) == ["2"]


@pytest.mark.parametrize("killed", ["command", "shim", "runner", "shim runner"])
def test_no_daemon_is_left_when_a_volume_is_used_again(tmp_path, polling, killed):
    neighbour = polling.start("echo $$; exec sleep 600", volumes=(created(polling),))
    [bystander] = polling.printed_processes(neighbour)
    with runner_in(tmp_path, may_use_cgroups=False) as runner:
        task = runner.start(f"echo $$; {DAEMON} sleep 600", volumes=(created(runner),), restarts=True, stop_ms=50)
        command, daemon = runner.printed_processes(task, 2)
        processes = dict(zip(("command", "shim", "runner"), (command, *runner.ancestors(task)), strict=True))
        try:
            for number, name in itertools.product((signal.SIGSTOP, signal.SIGKILL), killed.split()):
                send_signal(processes[name], number)
            wait_for(lambda: "runner" not in killed or not runner_listens(runner))
            runner.wait(task, lambda status: status.exit)
            assert not is_running(daemon) and is_running(bystander)
        finally:
            send_signal(daemon, signal.SIGKILL)


def test_a_helper_has_the_surroundings_of_a_running_task_and_is_not_listed(polling):
    task = polling.start("sleep 600", volumes=(created(polling),), port=0, files={"key": b"old"})
    port = polling.running(task).port
    polling.call("put_file", task, "key", b"renewed")
    script = f"echo $PORT $(cat $LOGGOS_SECRETS/key) $({COUNT}); exit 3"
    helper = Launch(FIRST_HELPER, "test", ("sh", "-c", script), 1, 1, 1, 1, beside=task)
    polling.start("sleep 600", task=FIRST_HELPER)  # as an agent leaves it that has died
    assert FIRST_HELPER not in [each.task for each in (*polling.call("status").tasks, *polling.call("usage"))]
    assert polling.call("run_helper", helper) == f"exit code 3: {port} renewed 1"
    polling.call("stop", task)
    polling.ended(task)
    assert polling.call("run_helper", helper) == "the replica is not running"


def test_an_older_runner_gets_no_launch_that_it_would_misread():
    launch = Launch(1, "db", (), 1, 1, 1, 1, volumes=(VolumeMount("key", "data"),), is_unprivileged=True)
    assert {"volumes", "is_unprivileged"} <= launch_to_json(launch).keys() - set(OPTIONAL_FIELDS)
    assert "volumes" not in launch_to_json(Launch(1, "web", (), 1, 1, 1, 1))


@needs_users
def test_an_unprivileged_command_reaches_what_it_needs_below_private_directories(tmp_path):
    script = """if True:
        import loggos.fleet, msgspec, os, pathlib, pwd, sys
        for folder in (".", "/dev/shm", os.environ["TMPDIR"], os.environ["LOGGOS_VOLUME_DATA"]):
            pathlib.Path(folder, "file").write_text("x")
            pathlib.Path(folder, "file").read_text()
        print(0 in {*os.getresuid(), *os.getresgid(), *os.getgroups()}, pwd.getpwuid(os.getuid()).pw_name)
        print(pathlib.Path(os.environ["LOGGOS_SECRETS"], "key").read_text(), *map(os.path.exists, sys.argv[1:]))
    """
    (tmp_path / "journal").touch()
    with runner_in(tmp_path / "runner", hidden=[tmp_path]) as runner:
        built = runner.layout.cache / "environments" / "one"
        command = (sys.executable, "-c", script, str(built), str(tmp_path / "journal"))
        fields = {"prepare": ("mkdir", "-p", str(built)), "files": {"key": b"key"}, "environment": PYTHON}
        lines = output_of(runner, command, volumes=(created(runner),), is_unprivileged=True, **fields)
    assert lines == ["False loggos-unprivileged", "key True False"]


@needs_users
def test_a_volume_follows_its_application_and_not_its_ids(tmp_path):
    ids = (IDS[0], IDS[0] + 3 * BLOCK_IDS - 1)  # one block for applications
    with launcher_in(tmp_path, ids=ids) as runner:
        volume = created(runner)
        uid, _ = output_of(runner, f"id -u; umask 077; {COUNT}", account="app-shop", volumes=(volume,))
        assert runner.call("keep_accounts", [])
        for own in ((), (created(runner),)):
            assert output_of(runner, f"ls {runner.layout.volume(volume.key)} || id -u", account="app-blog", volumes=own) == [uid]
    with launcher_in(tmp_path) as runner:
        other_uid, runs = output_of(runner, f"id -u; {COUNT}", account="app-shop", volumes=(volume,))
    assert other_uid != uid and runs == "2"


@pytest.mark.skipif(not may_run_containers(), reason="cannot run containers with runc")
@pytest.mark.parametrize("start", [runner_in, pytest.param(launcher_in, marks=needs_users)])
def test_the_user_of_a_container_writes_to_its_volume(tmp_path, start):
    with start(tmp_path) as runner:
        volumes = (created(runner, path="/var/lib/shop"),)
        archive = str(write_archive(runner.layout.downloads / "image.tar", oci_members([busybox_layer()], User="shop")))
        bundle = str(runner.layout.cache / "images" / "shop")
        prepare = (sys.executable, "-m", "loggos.fleet.images", archive, bundle)
        image = {"archive": archive, "bundle": bundle, "prepare": prepare, "prepare_environment": PYTHON}
        assert output_of(runner, COUNT, volumes=volumes) == ["1"]
        script = "echo >> /var/lib/shop/runs && echo $LOGGOS_VOLUME_DATA"
        assert output_of(runner, script, volumes=volumes, **image) == ["/var/lib/shop"]
        assert output_of(runner, COUNT, volumes=volumes) == ["3"]
        assert os.listdir(runner.layout.volume(volumes[0].key)) == ["runs"]


# Asks for a pause, checks that the replica's log stands still, and never resumes.
PAUSES = """if True:
    import os, pathlib, sys, time
    from loggos.fleet.runner.pausing import Pauser
    log = pathlib.Path(os.environ["LOGGOS_VOLUME_DATA"], "log")
    pauser = Pauser.inherited(os.environ)
    assert pauser.pause()
    size = log.stat().st_size
    time.sleep(0.2)
    assert log.stat().st_size == size
    print("paused", flush=True)
    time.sleep(600)
"""


@pytest.mark.parametrize("victim", ["nobody", "helper", "shim", "pauser"])
def test_a_paused_replica_continues_whatever_becomes_of_its_helper(polling, victim):
    volume = created(polling)
    log = polling.layout.volume(volume.key) / "log"
    replica = polling.start("while :; do date >> $LOGGOS_VOLUME_DATA/log; done & wait", volumes=(volume,))
    wait_for(log.exists)
    fields = {"prepare": (sys.executable, "-c", PAUSES), "prepare_environment": PYTHON, "only_prepares": True, "run_ms": 600_000}
    runner = read_process(read_process(polling.running(replica).pid).parent).parent
    shims = {each.pid for each in children(runner)}
    helper = polling.start("true", volumes=(replace(volume, is_shared=True),), may_pause=True, **fields)
    wait_for(lambda: b"paused" in polling.call("read_log", helper, "stdout", 0, 100).data)
    size = log.stat().st_size
    (shim,) = (each for each in children(runner) if each.pid not in shims)
    program, pauser = descendants(shim.pid)
    for process in {"nobody": [], "helper": [program], "shim": [shim], "pauser": [pauser, program]}[victim]:
        send_signal(process, signal.SIGKILL)
    wait_for(lambda: log.stat().st_size > size)
    for task in (helper, replica):
        polling.call("stop", task)
        polling.ended(task)


# A user of the container other than its root keeps rewriting two files, the second after the first.
REWRITES = 'cd $LOGGOS_VOLUME_DATA; umask 077; n=0; while n=$((n+1)); do for f in a b; do echo $n > new; mv new $f; done; done'


@pytest.mark.skipif(not may_run_containers(), reason="cannot run containers with runc")
@pytest.mark.parametrize("start", [runner_in, pytest.param(launcher_in, marks=needs_users)])
def test_the_busy_volume_of_a_container_is_packed(tmp_path, start):
    with start(tmp_path) as runner:
        volume = created(runner)
        top = runner.layout.volume(volume.key)
        archive = str(write_archive(runner.layout.downloads / "image.tar", oci_members([busybox_layer()], User="shop")))
        bundle = str(runner.layout.cache / "images" / "shop")
        prepare = (sys.executable, "-m", "loggos.fleet.images", archive, bundle)
        runner.start(REWRITES, volumes=(volume,), archive=archive, bundle=bundle, prepare=prepare, prepare_environment=PYTHON)
        wait_for((top / "b").exists)
        copy = _packed(runner, volume, bundle=bundle)
        with tarfile.open(copy) as files:
            assert int(files.extractfile("a").read()) - int(files.extractfile("b").read()) in (0, 1)


@needs_users
@pytest.mark.parametrize("journal", ["WAL", "DELETE"])
def test_the_busy_database_of_an_account_is_packed_and_keeps_its_owner(tmp_path, journal):
    with launcher_in(tmp_path) as runner:
        volume = created(runner)
        top = runner.layout.volume(volume.key)
        program = f"import os; os.umask(0o077); os.chdir(os.environ['LOGGOS_VOLUME_DATA'])\n{SHOP}"
        command = (sys.executable, "-uc", program, journal, "NORMAL", "reconnects")
        task = runner.start(command, volumes=(volume,), account="app-shop", environment=PYTHON)
        wait_for(lambda: b"ready" in runner.call("read_log", task, "stdout", 0, 100).data)
        (target := tmp_path / "target").mkdir()
        unpack(_packed(runner, volume, account="app-shop"), target)
        assert all((target / f"uploads/{each}").exists() for each in orders(target / "shop #1?.data"))
        size = (top / "log").stat().st_size
        wait_for(lambda: (top / "log").stat().st_size > size + 100)
        runner.call("stop", task)
        assert runner.ended(task).ending == "stopped"
        assert {path.lstat().st_uid for path in top.iterdir()} == {top.stat().st_uid} != {0}


def _packed(runner, volume, **fields):
    """Pack a volume as an agent does, and return the archive."""
    copy = runner.layout.downloads / "volume.part"
    copy.touch()
    copy.chmod(0o666)
    prepare = (sys.executable, "-m", "loggos.fleet.volumes.archive", "pack", str(copy), str(runner.layout.volume(volume.key)))
    fields |= {"prepare": prepare, "prepare_environment": PYTHON, "only_prepares": True, "may_pause": True, "archive": str(copy)}
    helper = Launch(FIRST_HELPER, "test", (), 100, 100, 100, 1_000, run_ms=600_000, **fields)
    assert runner.call("run_helper", replace(helper, volumes=(replace(volume, is_shared=True),))) == ""
    return copy
