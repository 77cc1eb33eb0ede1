"""`python -m loggos.cli.switch`, which `loggos upgrade` runs on each machine with the version that is to take over."""

from __future__ import annotations

import sys

from loggos.base.errors import LoggosError
from loggos.cli.exit_codes import ExitCode, warn
from loggos.local.switch import Switch

if __name__ == "__main__":
    try:
        Switch(warn).run()
    except LoggosError as error:
        warn(str(error))
        sys.exit(ExitCode.FAILED)
