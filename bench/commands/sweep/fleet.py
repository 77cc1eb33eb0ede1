"""Secrets, workloads, applications, releases and logs. The workloads are scheduled batch jobs, so that few tasks run."""

from __future__ import annotations

from itertools import batched
from typing import Final

from bench.commands.sweep.case import Case, Expect, Site, Subject, command, for_all, item, page

_APPLIED_MAX: Final = 100  # workloads of one fleet file
_BATCH: Final = '[task.{}]\ncommand = "echo {}"\ncode = false\ncron = "@yearly"\n'


def _write_secrets(site: Site, numbers: range) -> None:
    with (site.home / "secrets.env").open("a") as file:
        file.writelines(f"{item(number).upper().replace('-', '_')}=value\n" for number in numbers)


def _add_workloads(site: Site, numbers: range) -> None:
    (site.home / "workloads").mkdir(exist_ok=True)
    for batch in batched(numbers, _APPLIED_MAX, strict=False):
        (site.home / "workloads" / "fleet.toml").write_text("".join(_BATCH.format(item(number), "") for number in batch))
        site.shell("loggos fleet apply workloads")


def _add_releases(site: Site, numbers: range) -> None:
    for number in numbers:
        site.nodes.apply("released", _BATCH.format("yearly", number))


def _add_applications(site: Site, numbers: range) -> None:
    for_all(lambda name: site.nodes.apply(name, _BATCH.format("yearly", "")), map(item, numbers))


def _add_lines(site: Site, numbers: range) -> None:
    site.environment["PRINTER"] = site.shell(f"loggos run -d -- seq -f item-%07.0f 0 {numbers.stop - 1}").strip()
    site.shell("loggos fleet logs --follow $PRINTER")


SUBJECTS: Final = (
    Subject(
        "log-lines",
        10_000,
        _add_lines,
        (
            command("run -- seq -f item-%07.0f 0 $((n - 1))"),
            command("fleet logs $PRINTER"),
            command("fleet logs $PRINTER --grep item"),
        ),
    ),
    # Before the applications, whose batch jobs would share the first page with these.
    Subject("workloads", 30, _add_workloads, (command("fleet ls"), page("/tasks"))),
    Subject("applications", 2, _add_applications, (command("fleet apps"), page("/applications"))),
    Subject("releases", 2, _add_releases, (command("fleet releases released", Expect.TOTAL),)),
    Subject(
        "secrets",
        20,
        _write_secrets,
        (
            Case(
                "secret import",
                "loggos secret import changed.env --app vault",
                before="sed s/value/$RANDOM/ secrets.env > changed.env",
            ),
            command("secret ls --app vault"),
        ),
    ),
)
