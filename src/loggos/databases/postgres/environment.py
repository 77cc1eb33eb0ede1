"""Patroni and Barman as the "code" of every database: an archive that holds only their lock, and that no user uploads."""

from __future__ import annotations

import hashlib
import io
import os
import tempfile
from pathlib import Path
from typing import Final

from loggos.fleet.agent.launch import LaunchError
from loggos.fleet.code.archive import LOCK_NAME, Member, file_digest, pack
from loggos.fleet.specs.workloads import Code

REQUIREMENTS: Final = Path(__file__).with_name("requirements.txt")
# The start of that file's digest in every release. A database keeps running in its environment when Loggos is upgraded.
LOCK_PREFIXES: Final = ("c5555b04a9d97efc0e8a8dd9", "cb9fbb508615d09be45beaad")
# botocore describes every service of AWS, which is 3,000 of the environment's 3,800 files. Barman uses only S3.
KEPT_FOLDERS: Final = {"botocore/data": ("s3",)}


def provide_code(downloads: Path) -> Code:
    """Put the archive among a node's downloads, and return its digests. Raises LaunchError or OSError."""
    if not downloads.is_dir():
        raise LaunchError("the node's runner has not started yet", is_passing=True)
    packed = io.BytesIO()
    pack([Member(LOCK_NAME, REQUIREMENTS)], packed)
    code = Code(hashlib.sha256(packed.getvalue()).hexdigest(), file_digest(REQUIREMENTS))
    with tempfile.NamedTemporaryFile(dir=downloads, suffix=".part", delete=False) as file:
        file.write(packed.getvalue())
        os.fchmod(file.fileno(), 0o644)  # for the runner's user
    os.replace(file.name, downloads / f"{code.archive}.tar")
    return code
