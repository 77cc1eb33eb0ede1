"""The check of `loggos doctor` that every member's machine has the Debian packages that the cluster remembers."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from loggos.base.system_packages import install_advice, is_package_name
from loggos.machines.doctor.finding import Finding, listed
from loggos.machines.doctor.subject import RESPONSE_S, Subject


def check_packages(subject: Subject) -> Iterator[Finding]:
    """Ask each member about its machine, and yield the findings. There are none if the cluster remembers no package."""

    def ask(node: int) -> Mapping[str, Any]:
        address = subject.addresses.get(node, {}).get("console")
        return subject.transport.read_page(address, "/packages", RESPONSE_S) if address else {}

    own = subject.transport.read_page(subject.config.admin_address, "/packages", RESPONSE_S) if subject.status else {}
    if own.get("remembered"):
        with ThreadPoolExecutor() as pool:
            pages = dict(zip(subject.peers, pool.map(ask, subject.peers), strict=True))
        yield from judge_packages(own["remembered"], {subject.config.id: own, **pages})


def judge_packages(remembered: list[str], pages: Mapping[int, Mapping[str, Any]]) -> Iterator[Finding]:
    """Yield a finding for each node that lacks a package or cannot tell, and one for the others. `pages` are their /packages."""
    complete = []
    for node, page in sorted(pages.items()):
        if page.get("remembered") != remembered:
            remedy = "Check that it runs this release, that it has caught up, and that its admin port is open"
            yield Finding("packages", "unknown", f"Node {node} did not report on the cluster's packages", remedy)
        elif page["missing"] is None:
            remedy = f"Check yourself that it has what Debian calls {', '.join(remembered)}"
            yield Finding("packages", "unknown", f"The machine of node {node} has no readable database of dpkg", remedy)
        elif missing := list(filter(is_package_name, page["missing"])):
            evidence = f"The machine of node {node} lacks {', '.join(missing)}, which the cluster remembers"
            yield Finding("packages", "warning", evidence, f"Before a workload moves there, {install_advice(*missing)}")
        else:
            complete.append(node)
    if complete:
        who = f"Nodes {listed(complete)} have" if len(complete) > 1 else f"Node {complete[0]} has"
        yield Finding("packages", "ok", f"{who} {', '.join(remembered)}")
