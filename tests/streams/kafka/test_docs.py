"""docs/guides/streams.md names the requests that are answered, and its first examples run."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from loggos.streams.kafka.server import MODULES
from loggos.testing import start_cluster

PAGE = Path(__file__).parents[3] / "docs" / "guides" / "streams.md"


def offered() -> str:
    apis = sorted((api.name, api.versions[0], api.versions[-1]) for module in MODULES for api in module.APIS)
    return ", ".join(f"{name} {first}–{last}" if first != last else f"{name} {first}" for name, first, last in apis)


def test_every_request_is_named_with_its_versions() -> None:
    assert f"Requests and versions: {offered()}.\n" in PAGE.read_text("utf-8"), f"write: Requests and versions: {offered()}."


@pytest.mark.process
@pytest.mark.slow
def test_the_second_example_reads_what_the_first_one_wrote(capsys: pytest.CaptureFixture[str]) -> None:
    examples = re.findall(r"```python\n(.*?)```", PAGE.read_text("utf-8"), re.DOTALL)[:2]
    with start_cluster(1, kafka=True) as cluster:
        program = "\n".join(examples).replace("127.0.0.1:9092", cluster.kafka).replace("127.0.0.1:2181", cluster.hosts)
        exec(compile(program.replace("timeout=5", "timeout=0.5"), str(PAGE), "exec"), {})
    assert capsys.readouterr().out.splitlines() == ["records not delivered: 0", "3", "3"]
