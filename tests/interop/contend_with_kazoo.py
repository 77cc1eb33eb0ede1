"""Takes kazoo's locks. Each input line is `lock|read|write|release PATH`, and is answered with the wall time when it is done."""

from __future__ import annotations

import sys
import time

from kazoo.client import KazooClient


def main() -> None:
    client = KazooClient(sys.argv[1], timeout=4, command_retry={"max_tries": -1})
    client.start()
    recipes = {"lock": client.Lock, "read": client.ReadLock, "write": client.WriteLock}
    locks = {}  # reused, because kazoo looks for the znode of a lock object's earlier attempt
    for line in sys.stdin:
        verb, path = line.split()
        if verb == "release":
            client.retry(locks[path].release)
        else:
            locks.setdefault(path, recipes[verb](path)).acquire()
        print(time.time_ns() // 1_000_000, flush=True)


if __name__ == "__main__":
    main()
