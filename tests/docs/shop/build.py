"""No two builds have the same result."""

import os
from pathlib import Path

Path("built.txt").write_text(f"{os.environ['ALLOWED_HOSTS']} {os.urandom(8).hex()}")
