"""`loggos fleet export`: write a Dockerfile and Kubernetes manifests for a fleet file."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

from typer import Argument, Option

from loggos.cli.fleet import text
from loggos.cli.fleet.variants import EnvOption, read_chosen
from loggos.cli.framework import JsonOption


def export(
    to: Annotated[Path, Option("--to", metavar="DIR", help="The folder to write to")],
    file: Annotated[Path, Argument(metavar="FILE", help="A fleet file, or a folder with fleet.toml")] = Path("."),
    image: Annotated[str, Option(metavar="NAME", help="The image's name in a registry [default: FOLDER:1]")] = "",
    force: Annotated[bool, Option("--force", help="Replace files that exist")] = False,
    env: EnvOption = None,
    as_json: JsonOption = False,
) -> None:
    """Write a Dockerfile and Kubernetes manifests, and list what does not carry over.

    This needs no cluster, and writes no secret's value.

    Example: loggos fleet export fleet.toml --to deploy --image registry.example.org/shop:1
    """
    from loggos.fleet.export import bundle

    exported = bundle.export(read_chosen(file, env), to, image)
    exported.write(may_overwrite=force)
    if as_json:
        found = [difference._asdict() for difference in exported.differences]
        text.print_json(
            {"files": [str(to / name) for name in exported.files], "commands": exported.commands, "differences": found}
        )
        return
    print(text.wrapped(f"Wrote {', '.join(exported.files)} to {to}. To deploy:", "", ""))
    for command in exported.commands:
        print(f"  {text.one_line(command)}")
    print("\nWhat does not carry over:")
    for place, what in exported.differences:
        print(text.wrapped(f"{place}: {what}" if place else what, "  - ", "    "))
