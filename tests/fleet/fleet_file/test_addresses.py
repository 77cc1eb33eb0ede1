"""The keys `ports` and `uses`, and their variables."""

from pathlib import Path

import pytest

from loggos.base.errors import InputError
from loggos.fleet.agent.reports import recorded_report
from loggos.fleet.fleet_file.reader import parse_fleet_file
from loggos.fleet.specs.uses import expand, variable_prefix
from loggos.fleet.state.commands import ReportTask
from loggos.fleet.state.table_rows import Task


def web(line):
    return parse_fleet_file(f'[application]\nname = "shop"\n[service.web]\ncommand = "x"\n{line}', Path("fleet.toml")).specs[0]


def test_names_are_relative_to_the_application():
    spec = web('uses = ["job-queue", "blog.db", ".cache"]')
    prefixes = {used: variable_prefix(spec, used) for used in spec.uses}
    assert prefixes == {"shop.job-queue": "JOB_QUEUE", "blog.db": "BLOG_DB", "cache": "CACHE"}


@pytest.mark.parametrize("line", ["ports = [8080]", 'ready = "api:/health"', 'primary = "api"', 'uses = ["a.b.c"]'])
def test_a_mistake_names_its_line(line):
    with pytest.raises(InputError, match=f"fleet.toml:5: service.web.{line.split()[0]}"):
        web(line)


def test_only_the_credentials_of_a_url_are_encoded():
    assert expand("redis://:${A}@${B}/${C}$A", {"A": "p@/", "B": "h:1"}) == "redis://:p%40%2F@h:1/${C}$A"
    assert expand("${A}@${B}", {"A": "p/", "B": "${A}"}) == "p/@${A}"


def test_a_task_without_named_ports_is_reported_as_older_nodes_expect():
    assert type(recorded_report(Task(1, "web", 1, 1))) is ReportTask
