"""Whose process this is. A node and its clients must agree on that, whatever `sudo` or `su` left in their environments."""

from __future__ import annotations

import os
import pwd


def process_user() -> str:
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:  # a container's user may have no name
        return f"uid{os.getuid()}"


def hadoop_user() -> str:
    """The name that a client of files gives, as Hadoop's does."""
    return os.environ.get("HADOOP_USER_NAME") or process_user()
