"""A task that writes with clients that take no arguments: once at its start, and again when DIRECTORY/go exists.

It leaves what happened to each write in DIRECTORY/before-TASK and DIRECTORY/after-TASK, as JSON.
"""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import fsspec

import loggos

directory, name, task = Path(sys.argv[1]), os.environ["LOGGOS_WORKLOAD"], os.environ["LOGGOS_TASK"]
if any(directory.glob("before-*")):
    sys.exit()  # The writes of a lost task's successor would be taken for those of the lost one.
signal.signal(signal.SIGTERM, signal.SIG_IGN)
cluster = loggos.connect(timeout=40)
topic, counter = cluster.topic(name, str), cluster.counter(f"/{name}/count")


def command(*words: str) -> None:
    if (done := subprocess.run(["loggos", *words], capture_output=True, text=True, check=False)).returncode:
        raise OSError(done.stderr)


def write_all(phase: str) -> None:
    writes = {
        "topic": lambda: topic.send(phase),
        "znode": lambda: counter.add(1),
        "file": lambda: fsspec.filesystem("loggos").pipe_file(f"/{name}/{phase}", b"data"),
        "connect": lambda: loggos.connect().close(),
        "command": lambda: command("znode", "create", f"/{name}/{phase}"),
    }
    outcomes = {}
    for kind, write in writes.items():
        try:
            write()
            outcomes[kind] = "written"
        except (loggos.LoggosError, OSError) as error:
            outcomes[kind] = str(error)
    (directory / "draft").write_text(json.dumps(outcomes))
    (directory / "draft").rename(directory / f"{phase}-{task}")


held = cluster.lock(f"/{name}/lock").acquire()
write_all("before")
while not (directory / "go").exists():
    time.sleep(0.05)
write_all("after")
os._exit(0)  # without closing the session
