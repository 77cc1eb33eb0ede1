"""The reserved names of managed services, which are those that Loggos itself operates: the databases and the reverse proxy."""

from typing import Final

# ARCHIVE_PREFIX begins the name of each bucket that holds a database's backups. It is re-exported from here.
from loggos.protocols.wal_archive import ARCHIVE_PREFIX as ARCHIVE_PREFIX

PROXY: Final = "proxy"  # the built-in service that runs `loggos proxy` on every node
PROXY_COMMAND: Final = ("loggos", "proxy")
# For each key of the fleet file's table [proxy], the environment variable that passes its value to `loggos proxy`.
PROXY_VARIABLES: Final = {
    "all_interfaces": "LOGGOS_PROXY_ALL_INTERFACES",
    "trusted_proxies": "LOGGOS_PROXY_TRUSTED",
    "header_timeout": "LOGGOS_PROXY_HEADER_TIMEOUT",
    "idle_timeout": "LOGGOS_PROXY_IDLE_TIMEOUT",
    "upload_disk": "LOGGOS_PROXY_UPLOAD_DISK",
    "access_log": "LOGGOS_PROXY_ACCESS_LOG",
    "stop_delay": "LOGGOS_PROXY_STOP_DELAY",
}


# This prefix and a database's name give the name of its *seed*, the secret from which the database's passwords are derived. No
# user can set such a secret, and no application owns it.
SEED_PREFIX: Final = ".postgres."
