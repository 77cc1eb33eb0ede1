"""Finds the S3 clients that are not in .venv."""

import os
import shutil
from pathlib import Path

TOOLS = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "loggos/tools")
ENVIRONMENT = TOOLS / "s3-clients/bin"
PYTHON = str(ENVIRONMENT / "python")
AWS = str(ENVIRONMENT / "aws")
MC = str(TOOLS / "minio-client/bin/mc")  # the `mc` on the PATH may be Midnight Commander
S5CMD = str(TOOLS / "s5cmd/bin/s5cmd")
RCLONE = str(TOOLS / "rclone/bin/rclone")  # Debian's is built on the previous AWS SDK
LITESTREAM = str(TOOLS / "litestream/bin/litestream")


def are_installed():
    return all(map(shutil.which, (AWS, "rclone", "restic", "pgbackrest")))


def are_commands_installed():
    """Whether the clients of test_commands.py are installed."""
    return all(map(shutil.which, (MC, S5CMD, RCLONE, LITESTREAM)))
