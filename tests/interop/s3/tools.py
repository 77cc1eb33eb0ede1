"""Finds the S3 clients that are not in .venv."""

import os
import shutil
from pathlib import Path

ENVIRONMENT = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "loggos/tools/s3-clients/bin")
PYTHON = str(ENVIRONMENT / "python")
AWS = str(ENVIRONMENT / "aws")


def are_installed():
    return all(map(shutil.which, (AWS, "rclone", "restic", "pgbackrest")))
