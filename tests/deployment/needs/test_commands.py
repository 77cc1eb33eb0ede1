"""`apply`, its dry run and `revert` on three real nodes that lack a program."""

import json
import os

import pytest

from tests.fleet.running import running_fleet

pytestmark = pytest.mark.process

SERVICE = '[service.{name}]\ncommand = "{command}"\ncode = false\nhealthy_after = "0s"\n'


@pytest.fixture(scope="module")
def fleet():
    # A node starts each Python on its PATH, and a developer's machine may have too many for the time limit of a check.
    with running_fleet(3, PATH=os.defpath) as running:
        yield running


def apply(fleet, folder, text, *options):
    (folder / "fleet.toml").write_text(text)
    return fleet.cli("fleet", "apply", *options, cwd=folder, check=False)


def said(done):
    return " ".join((done.stdout + done.stderr).split())


@pytest.mark.parametrize(("header", "name"), [("", "web"), ('[application]\nname = "shop"\n', "shop.web")])
def test_a_missing_program_changes_nothing_and_counts_once_it_is_installed(fleet, tmp_path, header, name):
    program = tmp_path / "server"
    working, wanted = (header + SERVICE.format(name="web", command=each) for each in ("sleep 600", f"{program} --fast"))
    assert apply(fleet, tmp_path, working).returncode == 0
    before = fleet.tasks(name)
    for options in (), ("--dry-run",):
        done = apply(fleet, tmp_path, wanted, *options)
        assert done.returncode == 2 and "fits" not in done.stdout
        assert f"service.web.command: nodes 1, 2, 3 report: {program} was not found" in said(done)
    assert fleet.tasks(name) == before

    program.write_text("#!/bin/sh\nexec sleep 600\n")
    program.chmod(0o755)
    assert apply(fleet, tmp_path, wanted).returncode == 0
    program.unlink()
    assert apply(fleet, tmp_path, wanted).returncode == 0, "what stays as it is holds nothing up"

    assert apply(fleet, tmp_path, working).returncode == 0
    before = fleet.ready(name)
    done = fleet.cli("fleet", "revert", name.partition(".")[0], check=False)
    assert done.returncode and f"nothing was reverted. For {name}, nodes 1, 2, 3 report: {program} was not" in said(done)
    assert fleet.ready(name) == before
    fleet.stop(name)


def test_a_missing_builder_is_refused_once_with_its_line(fleet, tmp_path):
    services = '[service.a]\ncommand = "sleep 600"\n[service.b]\ncommand = "sleep 600"\n'
    done = apply(fleet, tmp_path, f'[application]\nname = "built"\nbuild = "no-such-builder all"\n{services}', "--dry-run")
    assert done.returncode == 2
    assert said(done).count("fleet.toml:3: application.build: nodes 1, 2, 3 report: no-such-builder") == 1


def test_a_program_of_the_folder_must_be_uploaded_and_executable(fleet, tmp_path):
    text = "[service.own]\ncommand = \"bash -c './serve'\"\nhealthy_after = 0\n"
    done = apply(fleet, tmp_path, text, "--dry-run")
    assert done.returncode == 2 and "fleet.toml:2: service.own.command: ./serve is not among the uploaded files" in said(done)
    (tmp_path / "serve").write_text("#!/bin/sh\nexec sleep 600\n")
    done = apply(fleet, tmp_path, text)
    assert done.returncode == 2 and "./serve is not executable" in said(done)
    (tmp_path / "serve").chmod(0o755)
    assert apply(fleet, tmp_path, text).returncode == 0
    fleet.stop("own")


def test_a_python_that_does_not_exist_is_refused(fleet, tmp_path):
    done = apply(fleet, tmp_path, '[service.future]\ncommand = "python -V"\npython = "3.39"', "--dry-run")
    assert done.returncode == 2 and "service.future.python: nodes 1, 2, 3 report: the node has no Python ==3.39.*" in said(done)


def test_a_node_that_is_down_is_unknown(fleet, tmp_path):
    fleet.cluster.faults.kill(3)
    done = apply(fleet, tmp_path, SERVICE.format(name="spare", command="sleep 600"), "--dry-run", "--json")
    assert [each["action"] for each in json.loads(done.stdout)["applied"]] == ["created"]
    assert "it is unknown whether node 3 has the programs for spare" in said(done)
