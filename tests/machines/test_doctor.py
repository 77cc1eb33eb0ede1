"""The doctor's verdicts follow from its evidence. tests/operations/members/test_doctor.py runs the command on networks."""

import itertools
import resource
import subprocess
import sys
from dataclasses import replace
from types import SimpleNamespace

import pytest

from loggos.base.errors import ConfigError
from loggos.fleet.isolation.node_state import CLOSED
from loggos.fleet.runner.isolation.policy import OLD_RUNNER, TURNED_OFF
from loggos.machines.doctor import clocks, ports, programs, resources
from loggos.machines.doctor.exposure import Listener, judge_exposure
from loggos.machines.doctor.isolation import check_isolation
from loggos.machines.doctor.packages import judge_packages
from loggos.machines.doctor.subject import Subject, find_subject
from loggos.machines.firewall.state import TURN_ON, FirewallState
from loggos.machines.node_files import NodeFiles
from loggos.machines.node_settings import MachineOptions, first_settings, validated
from tests.cli.kit import variables

PUBLIC = "203.0.113.1"
ABSENT = FirewallState("absent", "it is absent", TURN_ON)
PROTECTED = FirewallState("protected", closed_ports=(2185, 12000), open_ports=(12001,))


def node(folder, host="10.0.0.1", **keys):
    files = NodeFiles.locate(folder / "data")
    table = first_settings(files, "test", 1, MachineOptions(host, listen="0.0.0.0"), str)
    return Subject(validated(table | keys, files), exists=True)


@pytest.mark.parametrize(
    ("host", "port", "firewall", "verdicts"),
    [
        ("127.0.0.1", 5432, ABSENT, "ok"),
        ("10.0.0.1", 12000, ABSENT, "ok"),
        ("0.0.0.0", 22, ABSENT, "ok"),
        (PUBLIC, 2181, ABSENT, "ok"),
        ("::", 5432, PROTECTED, "warning"),
        (PUBLIC, 2185, ABSENT, "failed"),
        ("0.0.0.0", 12000, ABSENT, "failed"),
        ("0.0.0.0", 12000, replace(ABSENT, state="off"), "warning"),
        ("0.0.0.0", 12000, replace(ABSENT, state="unknown"), "unknown warning"),
        ("0.0.0.0", 12000, PROTECTED, "ok"),
        ("0.0.0.0", 12001, PROTECTED, "ok"),
        ("0.0.0.0", 12002, PROTECTED, "warning"),
        (PUBLIC, 2186, PROTECTED, "failed"),
        (PUBLIC, 12000, replace(PROTECTED, admitted=("0.0.0.0/0",)), "warning"),
    ],
)
def test_a_listener_is_judged_by_its_address_its_purpose_and_the_firewall(tmp_path, host, port, firewall, verdicts):
    found = judge_exposure(node(tmp_path), [Listener(host, port)], ["10.0.0.1", PUBLIC], firewall)
    assert [each.verdict for each in found] == verdicts.split()


def test_a_private_address_is_not_called_safe_because_a_provider_may_forward_to_it(tmp_path):
    def verdicts(subject, *addresses):
        return [each.verdict for each in judge_exposure(subject, [Listener("0.0.0.0", 2185)], addresses, ABSENT)]

    assert verdicts(node(tmp_path), "10.0.0.1") == ["unknown"]
    assert verdicts(node(tmp_path), "10.0.0.1", "2001:db8::1") == ["unknown"]
    assert verdicts(node(tmp_path, PUBLIC), "10.0.0.1") == ["failed"]


def test_a_public_node_without_users_fails(tmp_path):
    subject = node(tmp_path, security={}, insecure=True, address="", voters={"1": f"{PUBLIC}:2185"})
    (found,) = judge_exposure(subject, [Listener(PUBLIC, 2181)], [PUBLIC], PROTECTED)
    assert found.verdict == "failed"


@pytest.mark.parametrize(("port", "verdict"), [(2185, "unknown"), (9092, "failed")])
def test_an_installed_node_may_filter_its_members_ports_before_the_join(tmp_path, port, verdict):
    subject = node(tmp_path)
    (target,) = ports.targets(subject, ["10.0.0.2"])
    results = dict.fromkeys(target.others, ports.OPEN) | {port: ports.FILTERED}
    assert ports.judge_ports(target, results, subject.config).verdict == verdict
    assert ports.judge_ports(replace(target, node=2), results, subject.config).verdict == "failed"


def test_a_member_of_which_only_one_port_is_known_is_not_ok(tmp_path):
    subject = replace(node(tmp_path), peers={2: ("10.0.0.2", 2185)})
    (target,) = ports.targets(subject, ["10.0.0.2"])
    assert ports.judge_ports(target, {2185: ports.OPEN}, subject.config).verdict == "unknown"


def test_a_slow_response_is_no_clock_offset():
    found = [clocks.judge_offset(2, 1000, wall_ms, 1004) for wall_ms in (1_000_000, 1_004_000, 1_006_000, 1_000, None)]
    assert [each.verdict for each in found] == ["ok", "ok", "warning", "failed", "unknown"]
    assert "2.0 s ahead" in found[2].evidence and "999.0 s behind" in found[3].evidence
    assert [clocks.judge_synchronisation(each).verdict for each in (900, 16_000_000, None)] == ["ok", "warning", "unknown"]


def test_a_slow_disk_is_reported_after_few_syncs(tmp_path):
    times = ([0.002] * 3, [0.002, 0.002, 0.5], itertools.repeat(0.1), itertools.repeat(1.0))
    assert [resources.judge_syncs(tmp_path, each).verdict for each in times] == ["ok", "warning", "warning", "failed"]


@pytest.mark.parametrize(("limit", "verdict"), [(100, "failed"), (250, "warning")])
def test_the_limit_of_open_files_is_that_of_the_running_service(tmp_path, limit, verdict):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as service:
        if sys.platform == "linux":
            resource.prlimit(service.pid, resource.RLIMIT_NOFILE, (limit, limit))
        subject = replace(node(tmp_path), pids={"loggos.service": service.pid, "loggos-runner.service": 0})
        found = [each.verdict for each in resources.check_open_files(subject)]
    assert found == [verdict if sys.platform == "linux" else "unknown", "unknown"]


def test_applications_count_as_closed_only_by_a_running_nodes_report():
    node = SimpleNamespace(exists=True, config=SimpleNamespace(services=["fleet"]))
    assert check_isolation(SimpleNamespace(exists=False)).verdict == "unknown"
    for state, verdict in (CLOSED, "ok"), (TURNED_OFF, "warning"), (OLD_RUNNER, "failed"):
        node.status = {"fleet": {"limits": "polling", "isolation": state}}
        assert check_isolation(node).verdict == verdict
    node.status["fleet"] |= {"isolation": CLOSED, "lacks_runner": True}
    assert check_isolation(node).verdict == "unknown"


def test_cgroups_are_the_kernels_before_installation_and_the_runners_after_it(tmp_path):
    installed = node(tmp_path)
    fresh = replace(installed, exists=False)
    assert resources.check_cgroups(fresh, tmp_path).verdict == "warning", "macOS has no /proc"
    (tmp_path / "mountinfo").write_text(f"1 2 0:3 / {tmp_path} rw - cgroup2 cgroup2 rw\n")
    for controllers, verdict in ("cpu pids", "warning"), ("cpu memory pids", "ok"):
        (tmp_path / "cgroup.controllers").write_text(controllers)
        assert resources.check_cgroups(fresh, tmp_path).verdict == verdict
    for limits, verdict in ("", "unknown"), ("polling", "warning"), ("cgroup v2", "ok"):
        assert resources.check_cgroups(replace(installed, status={"fleet": {"limits": limits}}), tmp_path).verdict == verdict


def test_the_default_packages_of_rhel_9_and_ubuntu_22_04_are_reported(tmp_path):
    server = tmp_path / "usr/bin/postgres"
    server.parent.mkdir(parents=True)
    server.touch(0o755)
    for version, remedy in ("13.20", "dnf module install postgresql:16/server"), ("16.8", "contrib"):
        server.write_text(f"#!/bin/sh\necho 'postgres (PostgreSQL) {version}'\n")
        (found,) = programs.check_postgres(tmp_path)
        assert remedy in found.remedy
    server.with_name("pg_amcheck").touch()
    assert [each.verdict for each in programs.check_postgres(tmp_path)] == ["ok"]
    assert [programs.check_python(level).verdict for level in ("candidate", "final")] == ["warning", "ok"]


def test_a_missing_or_broken_tool_for_images_is_a_warning(tmp_path):
    program = tmp_path / "buildah"
    program.touch(0o755)
    program.write_text("#!/bin/sh\necho 'buildah version 1.28.2 (image-spec 1.1.0)'\n")
    assert programs.check_image_tool("buildah", str(program), "No builds").evidence == f"{program} is buildah version 1.28.2"
    program.write_text("#!/bin/sh\nexit 1\n")
    for path in (str(program), None):
        found = programs.check_image_tool("buildah", path, "No builds")
        assert found.verdict == "warning" and "apt install buildah" in found.remedy


def test_a_mistyped_configuration_is_not_taken_for_a_machine_without_a_node(tmp_path):
    with pytest.raises(ConfigError, match="cannot read the configuration"):
        find_subject(str(tmp_path / "data"), str(tmp_path / "typo"), None, None)


def test_the_node_is_looked_for_in_the_directory_of_the_variable(tmp_path):
    with variables(LOGGOS_NODE_DIR=str(tmp_path / "elsewhere")), pytest.raises(ConfigError, match="elsewhere"):
        find_subject(None, None, None, None)


def test_a_machine_has_the_clusters_packages_only_if_its_node_says_so():
    pages = {node: {"remembered": ["git"], "missing": missing} for node, missing in enumerate(([], ["git"], None), 1)}
    pages |= {4: {}, 5: {"remembered": [], "missing": []}}
    found = list(judge_packages(["git"], pages))
    assert [each.verdict for each in found] == ["warning", "unknown", "unknown", "unknown", "ok"]
    assert "node 2 lacks git" in found[0].evidence and found[-1].evidence == "Node 1 has git"
