"""The command `loggos tour`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer


def tour(
    chapter: Annotated[int | None, typer.Option(help="Run only this chapter [default: all]")] = None,
    report: Annotated[Path, typer.Option(metavar="FILE", help="Where to write the HTML report")] = Path("tour-report.html"),
    source: Annotated[
        Path | None, typer.Option("--input", help="Text for chapters 3 and 4 [default: the sources of Python's library]")
    ] = None,
) -> None:
    """Run a guided demonstration on a real three-node cluster on this machine, with faults.

    Example: loggos tour --chapter 1
    """
    from loggos.tour.main import TourSizes, run

    raise typer.Exit(run(chapter=chapter, report=report, sizes=TourSizes(source=source)))
