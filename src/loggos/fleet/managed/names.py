"""The names of workloads, variables, buckets and secrets that the whole fleet reserves for managed services."""

from typing import Final

from loggos.protocols.wal_archive import ARCHIVE_PREFIX as ARCHIVE_PREFIX

PROXY: Final = "proxy"  # the built-in service that runs `loggos proxy` on every node
PROXY_COMMAND: Final = ("loggos", "proxy")
PROXY_VARIABLES: Final = {  # by the key of [proxy]; each sets an option of `loggos proxy`
    "all_interfaces": "LOGGOS_PROXY_ALL_INTERFACES",
    "trusted_proxies": "LOGGOS_PROXY_TRUSTED",
    "header_timeout": "LOGGOS_PROXY_HEADER_TIMEOUT",
    "idle_timeout": "LOGGOS_PROXY_IDLE_TIMEOUT",
    "upload_disk": "LOGGOS_PROXY_UPLOAD_DISK",
    "access_log": "LOGGOS_PROXY_ACCESS_LOG",
    "stop_delay": "LOGGOS_PROXY_STOP_DELAY",
}


SEED_PREFIX: Final = ".postgres."  # before a database's name. No user can set such a secret, and no application owns it
