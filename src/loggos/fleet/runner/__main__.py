"""`python -m loggos.fleet.runner SETTINGS`: the runner without the memory of the command line's libraries.

SETTINGS is the JSON object that `client.runner_command` builds.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

from loggos.fleet.runner.server import RunnerExistsError, RunnerStartError, serve


def main() -> None:
    """Run the runner, and exit with 1 if it cannot start."""
    settings = json.loads(sys.argv[1])
    if settings["detaches"] and os.fork():
        os._exit(0)
    try:
        serve(
            Path(settings["directory"]), list(map(Path, settings["hidden"])), settings["owner_pid"], settings["may_use_cgroups"]
        )
    except RunnerExistsError as error:
        sys.exit(0 if settings["detaches"] else f"loggos: {error}")  # two callers may both find no runner, and start one
    except (RunnerStartError, OSError) as error:
        sys.exit(f"loggos: the runner failed: {error}")


if __name__ == "__main__":
    main()
