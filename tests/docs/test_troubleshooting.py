"""Every alert leads to the section of docs/troubleshooting.md that names it."""

import re

import yaml

from loggos.cli.status_problems import show_problems
from loggos.operations.alerts.dispatcher import Alert, State
from loggos.operations.alerts.message import Message
from loggos.operations.problems.kinds import KINDS, problem
from loggos.operations.problems.model import ProblemList
from loggos.operations.problems.symptoms import PAGE, manual_link
from tests.docs.terminal import ROOT


def test_each_kind_of_problem_links_to_the_section_that_lists_it():
    documented = {}
    for section in (ROOT / PAGE).read_text("utf-8").split("\n## ")[1:]:
        anchor = section.partition("\n")[0].lower().replace(" ", "-")
        documented |= dict.fromkeys(re.findall(r"`(\w+)`", section.partition("Related alerts:")[2]), f"{PAGE}#{anchor}")
    assert {kind: manual_link(kind) for kind in KINDS} == documented


def test_an_unknown_kind_links_to_the_page():
    assert manual_link("of_a_later_release") == PAGE


def test_an_alert_names_its_section():
    alert = Alert(state=State.FIRING, problem=problem("disk_full", 1, "what", "cause", "remedy"))
    assert f"\nManual: {PAGE}#the-disk-is-full-or-filling\n" in Message("shop", 1, "host", (alert,)).body()


def test_each_prometheus_alert_names_the_page():
    groups = yaml.safe_load((ROOT / "examples/prometheus/alerts.yml").read_text("utf-8"))["groups"]
    runbooks = [rule["annotations"]["runbook"] for group in groups for rule in group["rules"] if "alert" in rule]
    assert {runbook.partition("#")[0] for runbook in runbooks} == {PAGE}


def test_status_names_the_section_of_each_problem(capsys):
    listed = ProblemList(node=1, leader=1, problems=(problem("disk_full", 1, "what", "cause", "remedy"),))
    show_problems(listed)
    assert f"manual:  {PAGE}#the-disk-is-full-or-filling\n" in capsys.readouterr().out
