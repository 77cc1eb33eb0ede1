"""`python -m loggos.cli.switch`, which `loggos upgrade` runs on each machine with the version that is to take over."""

from __future__ import annotations

import sys

from loggos.base.errors import LoggosError
from loggos.cli.exit_codes import warn
from loggos.local.switch import EXIT_UNCHANGED, Switch


def main() -> int:
    """Switch this machine's node to this version, and return the exit code."""
    try:
        switch = Switch(warn)
    except LoggosError as error:
        warn(str(error))
        return EXIT_UNCHANGED
    return switch.run()


if __name__ == "__main__":
    sys.exit(main())
