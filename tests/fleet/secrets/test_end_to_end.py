"""Real tasks use the cluster without any settings, receive secrets, and are rejected once they are lost."""

from __future__ import annotations

import json
import os
import threading
from contextlib import suppress
from pathlib import Path

import psutil
import pytest

from loggos.client.admin_api import AdminClient
from loggos.fleet.specs.workloads import Kind, SecretRef
from loggos.host.child import lock_holders
from loggos.security.grants import Grant, Operation, ResourceType
from tests.fleet.running import DEADLINE_S, RunningFleet, running_fleet, service
from tests.waiting import wait_for

pytestmark = pytest.mark.process
WRITER = str(Path(__file__).with_name("writer.py"))
ALL_WRITTEN = dict.fromkeys(["topic", "znode", "file", "connect", "command"], "written")


def outcomes(directory: Path, phase: str) -> tuple[int, dict[str, str]]:
    (path,) = wait_for(lambda: list(directory.glob(f"{phase}-*")), f"the writes {phase}")
    return int(path.name.partition("-")[2]), json.loads(path.read_text())


def start_writer(fleet: RunningFleet, name: str, directory: Path, **fields: object) -> int:
    timing = {"replace_ms": 100, "stop_ms": 60_000}
    fleet.apply(service(name, "python", WRITER, str(directory), kind=Kind.TASK, timing=timing, **fields))
    task, before = outcomes(directory, "before")
    assert before == ALL_WRITTEN
    return task


def grant_to_writers(fleet: RunningFleet, name: str) -> None:
    names = {ResourceType.ZNODE: f"/{name}", ResourceType.FILE: f"/{name}", ResourceType.TOPIC: name}
    grants = [Grant("role:writers", kind, prefix, Operation.ALL, True) for kind, prefix in names.items()]
    AdminClient(fleet.api.profile.consoles, fleet.api.profile).call("grants/change", add=grants)


@pytest.mark.parametrize("secure", [pytest.param(False, marks=pytest.mark.full), True])
def test_a_lost_tasks_writes_are_rejected(tmp_path, secure):
    with running_fleet(1, secure=secure) as fleet, fleet.cluster.connect() as cluster:
        if secure:
            grant_to_writers(fleet, "lost")
        task = start_writer(fleet, "lost", tmp_path, roles=("writers",) * secure)
        released = threading.Event()
        assert cluster.kazoo.get_children("/lost/lock", watch=lambda _: released.set())

        (agent,) = map(psutil.Process, lock_holders(os.path.join(fleet.cluster.nodes[0]["data"], "agent")))
        agent.suspend()
        assert released.wait(DEADLINE_S)  # long before its session's timeout
        (tmp_path / "go").touch()

        _, after = outcomes(tmp_path, "after")
        assert all(f"task {task} has ended or was given up as lost" in outcome for outcome in after.values()), after
        assert cluster.kazoo.get("/lost/count")[0] == b"1" and not cluster.kazoo.exists("/lost/after")
        assert cluster.fs.ls("/lost", detail=False) == ["/lost/before"]
        cluster.topic("lost", str).send("last")
        records = cluster.topic("lost", str).read()
        assert [next(records).value, next(records).value] == ["before", "last"]
        records.close()
        with suppress(psutil.NoSuchProcess):  # Its node kills it too, after PROCESS_HANG_MS.
            agent.kill()


@pytest.mark.full
def test_a_stopped_task_writes_until_it_has_ended_and_its_lock_ends_with_it(fleet, tmp_path):
    start_writer(fleet, "stopped", tmp_path)
    fleet.call("fleet.stop", name="stopped")
    wait_for(lambda: fleet.tasks("stopped", "stopping"), "the stop")
    (tmp_path / "go").touch()
    assert outcomes(tmp_path, "after")[1] == ALL_WRITTEN
    wait_for(lambda: fleet.tasks("stopped", "ended"), "the end")
    with fleet.cluster.connect() as cluster:
        cluster.kazoo.sync("/")
        assert not cluster.lock("/stopped/lock").contenders()


def test_a_value_with_which_a_service_fails_is_reported_as_not_in_use(fleet):
    fleet.cli("secret", "set", "gate", input="good")
    script = "grep -q good $LOGGOS_SECRETS/gate && exec sleep 600"
    fleet.apply(service("gated", "sh", "-c", script, secrets=(SecretRef("gate"),), timing={"drain_ms": 1, "healthy_ms": 1}))
    wait_for(lambda: fleet.call("fleet.show", name="gated")["status"]["state"] == "ready", "the first rollout")
    failed = fleet.cli("secret", "set", "gate", input="bad", check=False)
    said = "The old value of gate is still in use by gated."
    assert failed.returncode == 1 and said in " ".join(failed.stderr.split())
    assert said in " ".join(fleet.cli("secret", "ls").stdout.split())
    fleet.cli("secret", "set", "gate", input="good again")
    assert "old value" not in fleet.cli("secret", "ls").stdout
    fleet.cli("fleet", "stop", "gated", "--remove", "--yes")
    fleet.cli("secret", "rm", "gate", "--yes")


def test_a_secret_is_a_private_file_and_changing_it_updates_its_service(fleet, tmp_path):
    assert "anyone who can read" in fleet.cli("secret", "set", "mail", input="first\n").stderr
    (tmp_path / "seen").touch()
    script = "cd $LOGGOS_SECRETS; echo $(stat -c %a mail) $(cat mail) >> $0/seen; exec sleep 600"
    fleet.apply(service("mailer", "sh", "-c", script, str(tmp_path), secrets=(SecretRef("mail"),), timing={"drain_ms": 1}))
    fleet.ready("mailer")
    wait_for((tmp_path / "seen").read_text, "the first value")
    fleet.call("secret.set", name="mail", value=b"second")
    wait_for(lambda: (tmp_path / "seen").read_text() == "400 first\n400 second\n", "the update")
    listing = fleet.call("secret.list")["secrets"]
    assert [(each["version"], each["workloads"]) for each in listing if each["name"] == "mail"] == [(2, ["mailer"])]
    assert "mailer receives the secret" in fleet.cli("secret", "rm", "mail", "--yes", check=False).stderr
    fleet.stop("mailer")
    fleet.call("secret.remove", name="mail")


@pytest.mark.full
def test_only_a_task_that_may_submit_gets_a_token_for_that(fleet, tmp_path):
    for name, may_submit in (("trusted", True), ("untrusted", False)):
        script = f"ls -A $LOGGOS_SECRETS > $0/{name}; loggos run -- echo inner >> $0/{name}"
        fleet.apply(service(name, "sh", "-c", script, str(tmp_path), kind=Kind.TASK, may_submit=may_submit))
        wait_for(lambda name=name: fleet.tasks(name, "ended"), f"the end of {name}")
    assert (tmp_path / "trusted").read_text() == ".submit-token\ninner\n"
    assert ".submit-token" not in (tmp_path / "untrusted").read_text()


@pytest.mark.full
def test_a_secret_outlasts_a_rotation_of_the_ca_and_is_on_no_disk_of_the_node():
    with running_fleet(1, secure=True) as fleet:
        assert not fleet.cli("secret", "set", "database", input="hunter2").stderr
        fleet.cli("secure", "rotate-ca")
        fleet.cli("secure", "rotate-ca", "--finish", "--yes")
        assert fleet.cli("run", "--secret", "database", "--", "sh", "-c", "cat $LOGGOS_SECRETS/database").stdout == "hunter2"
        assert " encrypted" in fleet.cli("secret", "ls").stdout
        data = Path(fleet.cluster.nodes[0]["data"])
        assert not [path for path in data.rglob("*") if path.is_file() and b"hunter2" in path.read_bytes()]
