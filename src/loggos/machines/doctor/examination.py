"""Runs all checks of `loggos doctor`, the command that diagnoses a machine before or after a node is installed on it.

A `Subject` describes the machine's node, or the one that would be set up. Each `Finding` is one line of the command's report.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from loggos.machines.doctor import clocks, exposure, isolation, packages, ports, programs, resources, visitors
from loggos.machines.doctor.finding import Finding
from loggos.machines.doctor.subject import Subject, check_node


def examine(subject: Subject, hosts: Sequence[str]) -> Iterator[Finding]:
    """Yield the findings about this machine, and about its connections to the other nodes and to the user's `hosts`."""
    yield check_node(subject)
    yield programs.check_python()
    yield from programs.check_postgres()
    yield programs.check_redis()
    yield from programs.check_image_tools()
    yield from packages.check_packages(subject)
    yield resources.check_disk(subject)
    yield from resources.check_open_files(subject)
    yield resources.check_cgroups(subject)
    yield from clocks.check_clocks(subject)
    yield from ports.check_ports(subject, hosts)
    yield from exposure.check_exposure(subject)
    yield isolation.check_isolation(subject)
    yield from visitors.check_visitors(subject)
