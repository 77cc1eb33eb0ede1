"""The name of the user that runs this process.

A node and its clients must agree on it, whatever `sudo` or `su` left in their environment variables.
"""

from __future__ import annotations

import os
import pwd


def process_user() -> str:
    """Return the name of the process's real user, or "uid<N>" if that user has no name."""
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:  # a container's user may have no name
        return f"uid{os.getuid()}"


def hadoop_user() -> str:
    """Return the user name that a file system client presents. As in Hadoop, HADOOP_USER_NAME overrides it."""
    return os.environ.get("HADOOP_USER_NAME") or process_user()
