"""What `loggos setup` and `loggos upgrade` make of the machines' facts. tests/guest/test_ssh_*.py carry the plans out."""

from dataclasses import replace

import pytest

from loggos.base.errors import ConfigError
from loggos.cli.machines import ClusterOptions
from loggos.machines.remote import upgrade
from loggos.machines.remote.facts import Facts, Node, check_one_cluster, parse_facts
from loggos.machines.remote.machine import RemoteError
from loggos.machines.remote.setup import start_nodes
from loggos.machines.remote.setup_plan import Role, SetupRequest, describe, plan_setup, with_packages
from loggos.machines.remote.wheel import Wheel

WHEEL = Wheel("0.25.0", b"")
UNIT = 'ExecStart="/opt/loggos/bin/python" -P -m loggos node --config "/etc/loggos/node.toml"'


def fresh(name, **facts):
    return replace(Facts(name, "debian 13", name, programs=frozenset({"systemd"}), free_mib=20_000), **facts)


def member(name, node, ca="ours", **facts):
    installed = {
        "has_python": True,
        "version": "0.25.0",
        "is_running": True,
        "unit": UNIT,
        "node": Node(node, "loggos", frozenset({ca}), f"10.0.0.{node}"),
    }
    return fresh(name, **installed | facts)


def restored(*flags):
    return member("a", 1, restored="B", restore_flags=frozenset(flags))


def roles(*machines, **request):
    return [plan.role for plan in plan_setup(machines, SetupRequest(**request), "0.25.0")]


def test_only_machines_without_a_cluster_start_one():
    assert roles(fresh("a"), fresh("b")) == [Role.FOUND, Role.JOIN]
    assert roles(fresh("a"), member("b", 1)) == [Role.JOIN, Role.KEEP]
    assert roles(fresh("a"), member("b", 1, unfinished="init", is_running=False)) == [Role.JOIN, Role.FOUND]
    assert roles(member("a", 1, unfinished="init")) == [Role.START]
    assert roles(member("a", 1, unit=""), member("b", 2, unfinished="join")) == [Role.START, Role.START]


def test_a_restore_or_a_replacement_can_be_repeated():
    assert roles(member("a", 1, restored="B"), fresh("b"), restore="/mnt/b") == [Role.KEEP, Role.JOIN]
    assert roles(member("a", 1), member("d", 3), replaces=3) == [Role.KEEP, Role.KEEP]


def test_a_finished_command_changes_nothing_when_it_is_repeated_with_the_same_flags():
    flags = {"name": "loggos", "advertise": "10.0.0.1", "no_firewall": True, "takes_over": True, "omits_secrets": True}
    machines = [restored("--restore=/mnt/b/", "--take-over", "--without-secrets"), member("b", 2)]
    plans = plan_setup(machines, SetupRequest(restore="/mnt/b", has_passphrase=True, **flags), "0.25.0")
    assert [plan.changes_nothing for plan in plans] == [True, True]


@pytest.mark.parametrize(
    ("machines", "options", "message"),
    [
        ([member("a", 1)], {"restore": "/mnt/b"}, "nothing is restored"),
        ([member("a", 1, unfinished="init")], {"restore": "/mnt/b"}, "nothing is restored"),
        ([restored("--restore=/mnt/a")], {"restore": "/mnt/b"}, "already has a backup from /mnt/a"),
        ([restored("--without-secrets")], {"restore": "/mnt/b", "has_passphrase": True}, "restored with --without-secrets"),
        ([member("a", 1)], {"name": "other"}, "omit --name"),
        ([member("a", 1), member("b", 2)], {"advertise": "203.0.113.1"}, "omit --advertise, or run `sudo loggos join"),
        ([member("a", 1, has_firewall=True)], {"no_firewall": True}, "loggos firewall off"),
        ([member("a", 1, has_firewall=True, unfinished="init")], {"no_firewall": True}, "loggos firewall off"),
        ([member("a", 1), member("b", 2)], {"replaces": 3}, "node 3 is not replaced"),
        ([member("a", 1, version="0.23.0"), fresh("b")], {}, "run `loggos upgrade` first"),
        ([fresh("d")], {"replaces": 3}, "remaining machines"),
        ([member("a", 1), fresh("d"), fresh("e")], {"replaces": 3}, "one fresh machine"),
        ([member("a", 1), fresh("d")], {"replaces": 1}, "is among those named"),
        ([fresh("a", free_mib=900)], {}, "900 MiB free"),
        ([fresh("a", system="ubuntu 22.04")], {}, "Python 3 with its modules venv"),
        ([fresh("a", system="rocky 9.4")], {}, "Python 3 with its modules venv"),
    ],
)
def test_a_setup_that_cannot_work_is_refused_before_any_change(machines, options, message):
    with pytest.raises(ConfigError, match=message):
        roles(*machines, **options)


@pytest.mark.parametrize(
    ("machines", "message"),
    [
        ([fresh("a"), fresh("b", identity="a")], "the same machine"),
        ([member("a", 1), member("b", 2, ca="theirs")], "different clusters"),
        ([member("c", 3), member("d", 3)], "both node 3"),
        ([fresh("a", programs=frozenset())], "systemd does not run"),
        ([member("a", 1, unit="ExecStart=/usr/local/bin/loggos node")], "was not installed in /opt/loggos"),
    ],
)
def test_machines_that_do_not_belong_together_are_refused(machines, message):
    with pytest.raises(ConfigError, match=message):
        check_one_cluster(machines)


def test_the_plan_names_what_each_machine_gets_and_no_secret():
    machines = [
        member("a", 1, extras=frozenset({"backup"}), additions=frozenset({"gcsfs"}), build=WHEEL.build),
        fresh("b", programs=frozenset({"systemd", "postgres"})),
        fresh("c", system="rocky 9.4", has_python=True),
    ]
    request = SetupRequest(extras=frozenset({"dns"}))
    assert describe(plan_setup(machines, request, "0.25.0"), request, WHEEL) == [
        "a (debian 13)",
        "  install loggos[dns]",
        "  keep node 1 of the cluster 'loggos'",
        "b (debian 13)",
        "  install the packages python3-venv, nftables, pgbouncer, redis-server, runc, buildah, netavark",
        "  install Python 3.14",
        "  install loggos[backup,dns] 0.25.0, gcsfs",
        "  join the cluster",
        "c (rocky 9.4)",
        "  install loggos[backup,dns] 0.25.0, gcsfs",
        "  join the cluster",
        "The machines run different systems. Databases need the same PostgreSQL and Redis on all of them.",
    ]
    request = SetupRequest(restore="sftp://me:swordfish@host/b", secrets={"LOGGOS_BACKUP_PASSPHRASE": "swordfish"})
    assert "swordfish" not in repr(describe(plan_setup([fresh("a")], request, "0.25.0"), request, WHEEL))


def test_a_rehearsal_and_a_real_restore_are_not_mistaken_for_each_other():
    request = ClusterOptions(restore="/mnt/b", rehearsal=True).request({})
    assert "start a rehearsal" in str(describe(plan_setup([fresh("a")], request, "0.25.0"), request, WHEEL))
    rehearsal = member("a", 1, restored="B as a rehearsal")
    assert roles(rehearsal, fresh("b"), restore="/mnt/b", is_rehearsal=True) == [Role.KEEP, Role.JOIN]
    with pytest.raises(ConfigError, match="already has a rehearsal"):
        roles(rehearsal, restore="/mnt/b")
    with pytest.raises(ConfigError, match="no rehearsal"):
        roles(member("a", 1, restored="B"), restore="/mnt/b", is_rehearsal=True)
    with pytest.raises(ConfigError, match="add --restore"):
        ClusterOptions(rehearsal=True).request({})
    with pytest.raises(ConfigError, match="takes nothing over"):
        ClusterOptions(restore="/mnt/b", rehearsal=True, take_over=True).request({})


def test_a_take_over_that_comes_after_the_restore_names_the_command():
    request = SetupRequest(restore="/mnt/b", takes_over=True)
    plans = plan_setup([member("a", 1, restored="B")], request, "0.25.0")
    assert "backup take-over" in str(describe(plans, request, WHEEL)) and not plans[0].changes_nothing
    (machine,) = started(ClusterOptions(restore="/mnt/b", take_over=True), restored("--restore=/mnt/b"))
    assert machine.arguments == ["take_over"]


def test_a_restore_from_s3_brings_its_extra_and_only_its_own_variables(tmp_path):
    environment = dict.fromkeys(("AWS_SECRET_ACCESS_KEY", "AWS_CA_BUNDLE", "FSSPEC_SFTP_PASSWORD"), "value")
    (tmp_path / "passphrase").write_text("swordfish\n")
    request = ClusterOptions(restore="s3://bucket/site", passphrase_file=tmp_path / "passphrase").request(environment)
    assert request.extras == {"backup"}
    assert request.secrets == {"AWS_SECRET_ACCESS_KEY": "value", "LOGGOS_BACKUP_PASSPHRASE": "swordfish"}
    assert ClusterOptions().request(environment).secrets == {}


def test_extras_are_recognised_by_the_metadata_of_the_machines_own_version():
    lines = [
        "Welcome to this machine",
        *(f"fact package {each}.dist-info" for each in ("loggos-0.23.0", "s3fs-1", "numpy-2", "gcsfs-1", "PyYAML-6", "pip-25")),
        *(f"fact requested {each}.dist-info" for each in ("loggos-0.23.0", "numpy-2", "gcsfs-1", "ours-1", "PyYAML-6", "pip-25")),
        *(f"fact unindexed {each}.dist-info" for each in ("loggos-0.23.0", "ours-1")),
        *(f"fact entry {each}" for each in ("bin", "pyvenv.cfg", "data")),
        "fact requires pyyaml>=6",
        'fact requires numpy>=1; extra == "all"',
        'fact requires s3fs>=1; extra == "backup"',
        'fact requires numpy>=1; extra == "plan"',
        'fact requires scipy>=1; extra == "plan"',
    ]
    facts = parse_facts("a", lines)
    assert (facts.version, facts.extras, facts.additions, facts.node) == ("0.23.0", {"backup"}, {"gcsfs", "numpy"}, None)
    assert (facts.unindexed, facts.own_files) == ({"ours"}, {"data"})


def test_an_upgrade_skips_current_machines_and_begins_with_unfinished_and_stopped_ones():
    machines = [
        member("a", 1, build=WHEEL.build),
        member("b", 2, version="0.24.0"),
        member("c", 3, build=WHEEL.build, is_switching=True),
        member("d", 4, build="0.25.0-another", is_running=False),
    ]
    assert [each.destination for each in upgrade.outdated(machines, WHEEL)] == ["c", "d", "b"]


@pytest.mark.parametrize(
    ("machine", "message"),
    [
        (fresh("a"), "no installed node"),
        (member("a", 1, version="0.26.0"), "upgrade Loggos on this computer"),
        (member("a", 1, version="0.23.0"), "stop all nodes and upgrade them together"),
        (member("a", 1, version="0.24.0", build=WHEEL.build), "with pip"),
        (member("a", 1, used_mib=2_000, free_mib=2_500), "needs 3024 MiB"),
        (member("a", 1, own_files=frozenset({"data"})), "holds data, and this command would replace"),
        (member("a", 1, unindexed=frozenset({"ours"})), "come from no index"),
        (member("a", 1, has_python=False), "Python 3 with its modules venv"),
    ],
)
def test_an_upgrade_that_cannot_work_is_refused_before_any_change(machine, message):
    with pytest.raises(ConfigError, match=message):
        upgrade.outdated([machine], WHEEL)


def test_the_plan_of_an_upgrade_says_that_the_nodes_python_changes():
    old = member("a", 1, version="0.24.0", has_python=False, has_any_python=True, node_python="3.11")
    lines = upgrade.describe(upgrade.outdated([old], WHEEL), WHEEL)
    assert lines[1:3] == ["  install the packages runc, buildah, netavark", "  install Python 3.14"]
    assert lines[3].startswith("The nodes leave Python 3.11,")
    assert "packages" not in str(upgrade.describe([member("a", 1, system="rocky 9.4")], WHEEL))
    assert "Python" not in str(upgrade.describe([member("a", 1, node_python="3.14")], WHEEL))


class Recorded:
    """A machine that keeps the arguments and the variables of its steps."""

    def __init__(self):
        self.arguments = []
        self.secrets = {}

    def note(self, text):
        pass

    def run(self, what, *arguments, secrets=None):
        self.arguments += arguments
        self.secrets |= secrets or {}

    def result(self, *arguments, secrets=None):
        return {"address": "a:8080", "token": "token", "packages": []}


def started(options, *facts, kind=Recorded):
    request = options.request({})
    machines = [kind() for _ in facts]
    start_nodes(dict(zip(machines, plan_setup(facts, request, "0.25.0"), strict=True)), request, frozenset())
    return machines


@pytest.mark.parametrize(
    ("first", "second", "step"),
    [
        (fresh("a"), fresh("b"), ["start_node", "init"]),
        (member("a", 1, unfinished="init", is_running=False), fresh("b"), ["start_node", "init"]),
        (member("a", 1), fresh("b", unfinished="join"), ["move_node"]),
        (member("a", 1, unfinished="init"), fresh("b"), ["move_node"]),
        (fresh("a"), member("b", 1), ["start_node", "join", "a:8080"]),
    ],
)
def test_the_first_machine_gets_the_advertised_address_in_every_role(first, second, step):
    machines = started(ClusterOptions(advertise="203.0.113.1"), first, second)
    assert machines[0].arguments == [*step, "--advertise=203.0.113.1"] and "--advertise" not in str(machines[1].arguments)


@pytest.mark.parametrize(("host", "is_private"), [("10.114.0.2", True), ("203.0.113.1", False), ("a.example.org", False)])
def test_a_failed_join_at_a_private_address_names_the_way_out(host, is_private):
    class Unreachable(Recorded):
        destination = "root@a"

        def run(self, what, *arguments, secrets=None):
            raise RemoteError(f"cannot {what}")

        def result(self, *arguments, secrets=None):
            return {"address": f"{host}:8080", "token": "token", "packages": []}

    with pytest.raises(RemoteError, match="cannot join the cluster") as raised:
        started(ClusterOptions(), member("a", 1), fresh("b"), kind=Unreachable)
    assert ("add --advertise" in str(raised.value)) == is_private


def test_the_plan_says_that_a_node_which_is_present_is_not_replaced():
    request = SetupRequest(replaces=1)
    plans = plan_setup([member("a", 1), member("b", 2)], request, "0.25.0")
    assert "Nothing is replaced: a has node 1." in str(describe(plans, request, WHEEL))


def test_the_plan_names_the_machines_that_keep_their_firewall():
    request = SetupRequest(no_firewall=True)
    plans = plan_setup([member("a", 1, has_firewall=True), fresh("b")], request, "0.25.0")
    assert "The firewall stays on a." in str(describe(plans, request, WHEEL))


@pytest.mark.parametrize("no_firewall", [False, True])
def test_each_node_is_installed_without_a_firewall_only_on_request(no_firewall):
    machines = started(ClusterOptions(no_firewall=no_firewall), fresh("a"), fresh("b"))
    assert ["--no-firewall" in machine.arguments for machine in machines] == [no_firewall] * 2


@pytest.mark.parametrize("scheme", ["sftp", "ssh"])
def test_the_password_in_the_url_of_a_restore_is_no_argument_on_the_machine(scheme):
    (machine,) = started(ClusterOptions(restore=f"{scheme}://me:sword@fish@host:2222/b"), fresh("a"))
    assert f"--restore={scheme}://me@host:2222/b" in machine.arguments
    assert machine.secrets == {f"FSSPEC_{scheme.upper()}_PASSWORD": "sword@fish"}


def test_the_plan_names_the_packages_that_each_machine_lacks():
    request = ClusterOptions(package=["git, ffmpeg"], forget_package=["curl"]).request({})
    wanted = request.wanted(frozenset({"curl", "make"}))
    machines = [member("a", 1, debian_packages=wanted), member("b", 2, debian_packages=frozenset({"git"}))]
    plans = [with_packages(plan, wanted) for plan in plan_setup(machines, request, "0.25.0")]
    assert [plan.changes_nothing for plan in plans] == [True, False]
    lines = describe(plans, request, WHEEL)
    assert "  install the further packages ffmpeg, make" in lines
    assert "The cluster will forget curl. Nothing is uninstalled." in lines


@pytest.mark.parametrize(
    "options", [{"package": ["git-"]}, {"forget_package": [""]}, {"package": ["git"], "forget_package": ["git"]}]
)
def test_a_wrong_package_is_refused_before_any_machine_is_asked(options):
    with pytest.raises(ConfigError, match="package"):
        ClusterOptions(**options).request({})


def test_a_package_of_a_cluster_that_was_down_is_installed_before_a_join_unless_it_is_no_name():
    class Remembering(Recorded):
        def result(self, *arguments, secrets=None):
            return super().result() | {"packages": ["git", "--allow-unauthenticated", "openssh-server-"]}

    _, joining = started(ClusterOptions(), member("a", 1, unit="", is_running=False), fresh("b"), kind=Remembering)
    assert " ".join(joining.arguments) == "check_further_packages git install_further_packages git start_node join a:8080"
