"""A stand-in for `systemctl` that runs the command of one unit file, and does not restart it.

    python systemctl.py UNIT_DIRECTORY VERB [ARGUMENT]

It appends each call to the file `calls` in that directory, and keeps the id of the unit's process in `pid`. If a file with the
name of the verb exists there, the call fails with that file's text.
"""

import os
import shlex
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil


def running(units: Path) -> psutil.Process | None:
    with suppress(FileNotFoundError, psutil.NoSuchProcess):
        process = psutil.Process(int((units / "pid").read_text()))
        if str(units) == process.environ().get("UNITS") and process.status() != psutil.STATUS_ZOMBIE:
            return process
    return None


def stop(units: Path) -> None:
    if process := running(units):
        process.terminate()
    while running(units):
        time.sleep(0.05)


def restart(units: Path, unit: str) -> None:
    stop(units)
    settings = dict(line.split("=", 1) for line in (units / unit).read_text().splitlines() if "=" in line)
    command = shlex.split(settings["ExecStart"].replace("%%", "%").replace("$$", "$"))
    variables = {"UNITS": str(units)} | {name: value for name, value in os.environ.items() if name.startswith("PYTHON")}
    with (units / "journal").open("ab") as journal:
        streams = {"stdin": subprocess.DEVNULL, "stdout": journal, "stderr": journal}
        process = subprocess.Popen(command, cwd="/", env=variables, umask=int(settings["UMask"], 8), **streams)
    (units / "pid").write_text(str(process.pid))


def main(units: Path, verb: str, *arguments: str) -> int | str:
    with (units / "calls").open("a") as calls:
        print(verb, *arguments, file=calls)
    if (units / verb).exists():
        return (units / verb).read_text()
    if verb == "show":
        print("Version=252")
    elif verb == "restart":
        restart(units, *arguments)
    return 3 if verb == "is-active" and not running(units) else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]), *sys.argv[2:]))
