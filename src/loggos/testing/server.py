"""The process that starts clusters for tests: everything a node needs is imported here once, then each cluster is forked.

It reads from the socket that is its standard input: one byte and a descriptor for each cluster that is wanted. That descriptor is
the cluster's own connection (`keeper`), held by nobody else: so a cluster ends with whoever asked for it, however that ended, and
this process ends with its standard input.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
import sys

from loggos.testing.supervisor import ClusterSupervisor


def serve(requests: socket.socket) -> None:
    while True:
        word, descriptors, _, _ = socket.recv_fds(requests, 1, 1)
        if not word:
            return
        if os.fork() == 0:
            requests.close()
            _supervise(socket.socket(fileno=descriptors[0]))
        os.close(descriptors[0])


def _supervise(connection: socket.socket) -> None:
    """The forked process, to its end: it must not go on as a second server."""
    code = 1
    try:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        ClusterSupervisor(connection).run()
        code = 0
    finally:
        if (error := sys.exc_info()[1]) is not None:
            sys.excepthook(type(error), error, error.__traceback__)
        os._exit(code)


def main() -> None:
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # nobody waits for a cluster's process
    gc.freeze()  # what is imported stays shared between all nodes
    serve(socket.socket(fileno=os.dup(sys.stdin.fileno())))


if __name__ == "__main__":
    main()
