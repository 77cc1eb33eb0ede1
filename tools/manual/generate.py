"""Writes the generated pages of docs/reference, and builds the site: `python3 dev.py docs`."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path

from tools.manual import commands_page, configuration_page, metrics_page, python_api_page
from tools.manual.site.build import build

ROOT = Path(__file__).resolve().parents[2]
REFERENCE = ROOT / "docs" / "reference"
PAGES: dict[str, Callable[[], str]] = {
    "commands.md": commands_page.render,
    "configuration.md": configuration_page.render,
    "metrics.md": metrics_page.render,
    "python-api.md": python_api_page.render,
}


def main() -> None:
    for name, render in PAGES.items():
        (REFERENCE / name).write_text(render(), encoding="utf-8", newline="\n")
        sys.stdout.write(f"wrote docs/reference/{name}\n")
    sys.stdout.flush()
    first_page = build(ROOT, ROOT / "build" / "manual")
    sys.stdout.write(f"Open {first_page.as_uri()}\n")


if __name__ == "__main__":
    main()
