"""Inserts rows as a machine's task would. It is a process, because a thread cannot have a cgroup of its own.

Each line of input has a URL, the tasks' cgroup or "", and a row. The answer is the timeline and the peer's host, or is empty.
"""

import ctypes
import json
import socket
import sys
import threading
from pathlib import Path

import psycopg

INSERT = "INSERT INTO commits VALUES (%s) RETURNING left(pg_walfile_name(pg_current_wal_lsn()), 8)"


def serve(network, authority):
    assert ctypes.CDLL(None).setns(int(network), 0) == 0
    connection = None
    for url, cgroup, row in map(json.loads, sys.stdin):
        try:
            if connection is None:
                if cgroup:
                    Path(cgroup, "cgroup.procs").write_text("0")
                connection = psycopg.connect(url, autocommit=True, sslrootcert=authority)
            with socket.fromfd(connection.fileno(), socket.AF_INET, socket.SOCK_STREAM) as end:
                host = end.getpeername()[0]
            print(*connection.execute(INSERT, [row]).fetchone(), host, flush=True)
            if cgroup and host == "127.0.0.1":  # it was held during a failover, and the next fault should meet a direct one
                connection = connection.close()
        except (psycopg.Error, OSError):
            connection = connection and connection.close()
            print(flush=True)


if __name__ == "__main__":
    threading.Thread(target=serve, args=sys.argv[1:]).start()  # a fault pauses the processes whose first thread is in the network
