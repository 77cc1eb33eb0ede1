"""The monitor process, its supervision, and the way of a sealed value to it."""

import asyncio
import json
import queue
import socket
import subprocess
from contextlib import contextmanager, suppress

import msgspec
import psutil
import pytest
from msgspec.structs import replace

from loggos.backups.restore.recovery import recover
from loggos.client.admin_api import AdminClient, AdminError
from loggos.client.errors import ConnectError
from loggos.client.table_names import ROOT
from loggos.node.config import NodeConfig
from loggos.node.settings import SettingRow, seal_setting, unseal_setting
from loggos.operations.checks.tables import unreadable
from loggos.operations.monitor.context import NodeView
from loggos.operations.monitor.duties import Assignment, Duty
from loggos.operations.monitor.process import Monitor
from loggos.operations.monitor.saved_settings import SavedSettings
from loggos.security.profile import load_profile
from loggos.security.sealing import has_former_key
from loggos.security.secrets_directory import SecretsDirectory
from loggos.server.runtime.monitor_supervisor import TABLES_ZNODE
from tests.chaos.volumes import fill, small_volume
from tests.cli.kit import LOGGOS, environment
from tests.fleet.running import is_alive
from tests.operations.monitored import monitored
from tests.reserved_ports import reserved_base
from tests.waiting import wait_for

PASSWORD = "correct-horse"
URL = f"json://ops:{PASSWORD}@127.0.0.1/"
ROW = SettingRow("checks", "spare", b"[]", seal_setting("checks", "spare", URL, [], bytes(12)))


def add_duty(admin):
    """Store a setting that keeps the leader's monitor running, and that no check reads."""
    return admin.call("settings/put", kind=ROW.kind, name=ROW.name, value=[], secret=URL)


def fails_then_hangs(context):
    if not hasattr(context, "has_failed"):
        context.has_failed = True
        raise ValueError(f"{context.settings('checks')[0].secret} rejects {PASSWORD}")
    context.stop.wait()


@pytest.mark.slow
def test_a_failing_duty_is_reported_without_its_secret_and_a_hanging_one_ends_the_monitor(tmp_path):
    duty = Duty("faulty", f"{__name__}:fails_then_hangs", (), 2.5)
    config = NodeConfig(id=1, voters={}, data=str(tmp_path))
    view = NodeView(Assignment(config=config, cluster_id=1, console="", speed=100, duties=(duty,), rows=(ROW,)))
    ours, theirs = socket.socketpair()
    with ours, theirs:
        monitor = Monitor(theirs, view)
        monitor.run(queue.SimpleQueue())
        monitor.stop()
        sent = ours.recv(4096).decode()
    assert "ValueError: *** rejects ***" in sent and "made no progress" in sent


def test_the_saved_settings_count_until_the_log_has_caught_up(tmp_path):
    saved = SavedSettings(tmp_path / "settings", 7)
    saved.latest(10, (ROW,))
    asyncio.run(saved.save())
    assert [SavedSettings(tmp_path / "settings", 7).latest(index, ()) for index in (9, 11)] == [(ROW,), ()]
    assert SavedSettings(tmp_path / "settings", 8).latest(0, ()) == (), "they are another cluster's"


def test_the_node_looks_for_tables_where_the_client_puts_them():
    assert TABLES_ZNODE.decode() == ROOT


@pytest.mark.process
@pytest.mark.parametrize("is_stopped", [False, pytest.param(True, marks=pytest.mark.full)])
def test_a_monitor_runs_only_with_a_duty_and_is_restarted(is_stopped):
    with monitored(speed=30) as live:
        assert live.monitor() is None
        add_duty(live.admin())
        first = wait_for(live.monitor)
        first.kill()
        assert "SIGKILL" in live.appears("monitor_failing:1")["cause"]
        second = wait_for(live.monitor)
        if is_stopped:
            second.suspend()
            wait_for(lambda: second.status() == psutil.STATUS_STOPPED)
        live.cluster.faults.kill(1)
        try:
            wait_for(lambda: not is_alive(second), "the exit with the node")
        finally:
            with suppress(psutil.Error):
                second.kill()
        live.cluster.faults.heal()
        third = wait_for(live.monitor)
        live.admin().call("settings/remove", kind=ROW.kind, name=ROW.name)
        wait_for(lambda: not is_alive(third))


@pytest.mark.full
def test_a_hung_monitor_is_replaced_and_its_problem_ends():
    with monitored(speed=60) as live:
        add_duty(live.admin())
        hung = wait_for(live.monitor)
        hung.suspend()
        assert "hung" in live.appears("monitor_failing:1")["cause"]
        live.clears("monitor_failing:1")
        assert live.monitor() not in (None, hung)


def saved_rows(data):
    with suppress(FileNotFoundError):
        return msgspec.convert(msgspec.json.decode((data / "monitor/settings.json").read_bytes())["rows"], list[SettingRow])
    return []


def has_reported(admin):
    """Whether the monitor's report has reached its node."""
    with suppress(ConnectError):
        return "table_errors" not in admin.call("problems/list")["unchecked"]
    return False


@pytest.mark.process
def test_a_secret_stays_hidden_and_survives_a_rotation_and_a_recovery():
    with monitored(secure=True) as live:
        responses = [add_duty(live.admin()), live.admin().call("settings/list", kind=ROW.kind)]
        monitor = wait_for(live.monitor)
        assert PASSWORD not in repr((responses, monitor.cmdline(), monitor.environ()))
        live.profile = replace(live.profile, ca=live.admin().call("security/start-rotation")["ca"])
        live.admin().call("security/finish-rotation")
        keys = SecretsDirectory(live.data().parent / "secrets/node1").sealing_keys()
        wait_for(lambda: [row for row in saved_rows(live.data()) if not has_former_key(row.sealed, keys)], "sealing again")
        live.cluster.faults.kill(1)
        assert not any(PASSWORD.encode() in path.read_bytes() for path in live.data().rglob("*") if path.is_file())
        (live.data() / "monitor/settings.json").unlink()
        recover(live.data(), lambda _: True)
        live.cluster.faults.heal()
        (row,) = wait_for(lambda: saved_rows(live.data()))
        assert unseal_setting(row, keys[:1]) == URL
        wait_for(lambda: has_reported(live.admin()))


@pytest.mark.process
def test_a_monitor_starts_and_reports_on_a_full_disk_without_the_admin_api(tmp_path):
    base = reserved_base(1)
    data = tmp_path / "volume/data"
    admin = AdminClient([f"127.0.0.1:{base + 1}"])

    @contextmanager
    def node(security):
        ports = f"[voters]\n1 = '127.0.0.1:{base + 2}'\n[ports]\nzookeeper = {base}\nconsole = {base + 1}\npeer = {base + 2}\n"
        (tmp_path / "node.toml").write_text(f"id = 1\ndata = '{data}'\n{ports}{security}")
        with subprocess.Popen([*LOGGOS, "node", "--config", tmp_path / "node.toml"], env=environment()) as process:
            try:
                yield
            finally:
                process.terminate()

    def attempt(call):
        with suppress(ConnectError):
            return call()
        return None

    with small_volume(data.parent, 256):
        with node("[security]\nanonymous_admin = true\n"):
            finding = unreadable("orders", "it is damaged")
            wait_for(lambda: attempt(lambda: admin.call("settings/put", kind="checks", name="tables", value=[finding])))
        fill(data.parent / "ballast")
        with node(""):
            status = [*LOGGOS, "status", "--json", "--cluster", f"127.0.0.1:{base}"]
            wait_for(lambda: b"orders cannot be read" in subprocess.run(status, capture_output=True, env=environment()).stdout)
            with pytest.raises(AdminError, match="admin API is off"):
                add_duty(admin)


@pytest.mark.full
def test_a_secret_survives_a_restore_and_a_rehearsal_has_no_monitor(tmp_path):
    (tmp_path / "passphrase").write_text("a long phrase that only this test knows")
    store = [tmp_path / "store", "--passphrase-file", tmp_path / "passphrase"]
    with monitored(secure=True, kafka=True) as live:
        add_duty(live.admin())
        live.admin().call("settings/put", kind=ROW.kind, name="other", value=[])
        subprocess.run([*LOGGOS, "backup", *store], env=environment(LOGGOS_PROFILE=live.cluster.profile), check=True)
    for name, flags in {"real": [], "rehearsal": ["--rehearsal"]}.items():
        data = tmp_path / name
        options = ["--data", data, "--nodes", "1", *flags]
        subprocess.run([*LOGGOS, "restore", *store, *options], env=environment(), check=True)
        up = [*LOGGOS, "up", "--secure", "--no-fleet", "--json", "--base-port", str(reserved_base(1)), *options]
        with subprocess.Popen(up, env=environment(), stdout=subprocess.PIPE) as process:
            try:
                profile = load_profile(json.loads(process.stdout.readline())["profile"])
                # Once this change is saved, the supervisor has seen that its node leads.
                AdminClient(profile.consoles, profile).call("settings/remove", kind=ROW.kind, name="other")
                wait_for(lambda data=data: {row.name for row in saved_rows(data / "node1")} - {"origin"} == {ROW.name})
            finally:
                process.terminate()
        assert ("monitor started" in (data / "node1/node.log").read_text()) == (name == "real")
    keys = SecretsDirectory(tmp_path / "real/secrets/node1").sealing_keys()
    assert unseal_setting(saved_rows(tmp_path / "real/node1")[0], keys) == URL
