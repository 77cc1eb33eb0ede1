"""Loggos converts simple arguments itself, to start faster. The results must be the same as Typer's."""

from pathlib import Path
from typing import Annotated

import pytest
import typer

from loggos.cli.framework import run_command
from loggos.cli.options import SECONDS, as_typed


def show(
    size: Annotated[int, typer.Option()],
    count: Annotated[int, typer.Option(min=1, max=99)] = 3,
    tag: Annotated[list[int] | None, typer.Option()] = None,
    wait: Annotated[float, SECONDS.option()] = as_typed("10s"),
    label: Annotated[list[str] | None, typer.Option()] = None,
    path: Annotated[Path, typer.Option()] = Path("."),
    file: Annotated[Path | None, typer.Option(dir_okay=False)] = None,
):
    print([size, count, tag, wait, label, path, file])


COUNTS = ["0", "1", "99", "100", "007", "-1", "+5", "5.0", "1_0", "٥", "", "many"]
OPTIONS = ["", "--tag=1 --tag=2", "--tag=x", "--wait=2m", "--wait=soon", *(f"--count={count}" for count in COUNTS)]
OPTIONS += ["--label=a --label=", "--path=/", "--path=", "--path=absent", "--file=/"]


@pytest.mark.parametrize("words", ["", *(f"--size=0 {options}" for options in OPTIONS)])
def test_values_and_errors_are_those_of_typer(words, capsys):
    app = typer.Typer(add_completion=False)
    app.command()(show)

    code = run_command(app, words.split(), "show")
    output = capsys.readouterr()
    with pytest.raises(SystemExit) as typer_exit:
        typer.main.get_command(app).main(words.split(), "show")

    assert (code, output) == (typer_exit.value.code, capsys.readouterr())


def show_words(first: list[str], last: str):
    print([first, last])


def show_optional_words(words: Annotated[list[str] | None, typer.Argument()] = None):
    print(words)


@pytest.mark.parametrize("words", ["", "a", "a b a"])
@pytest.mark.parametrize("function", [show_words, show_optional_words])
def test_lists_of_words_are_those_of_typer(function, words, capsys):
    app = typer.Typer(add_completion=False)
    app.command()(function)

    code = run_command(app, words.split(), "show")
    output = capsys.readouterr().out
    with pytest.raises(SystemExit) as typer_exit:
        typer.main.get_command(app).main(words.split(), "show")

    assert (code, output) == (typer_exit.value.code, capsys.readouterr().out)
