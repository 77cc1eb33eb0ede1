"""The entry point that `loggos` scripts of earlier releases name. It runs the present one, `loggos/__main__.py`."""

from __future__ import annotations

from importlib import import_module


def main() -> None:
    """Run the `loggos` command with the arguments in `sys.argv`."""
    import_module("loggos.__main__").main()
