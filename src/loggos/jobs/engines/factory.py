"""Creates the execution engine that a job names: local, inline or dask.

This module imports little, so that the first worker process can start while the rest of Loggos is still being imported.
"""

from __future__ import annotations

import re
from typing import Final

from loggos.base.extras import missing_extra
from loggos.jobs.engines import Engine
from loggos.jobs.records import JobError

_DASK: Final = re.compile(r"dask(?:://([^?]*))?(?:\?shuffle=(p2p|files))?")


def create_engine(name: str, workers: int) -> Engine:
    """Return the task execution engine called `name`: "local", "inline", "dask" or "dask://HOST:PORT".

    The engine "fleet" is that of `loggos job submit --workers N`.

    `workers` is the number of workers, or 0 for the default. Raises JobError if the engine is unknown or not installed.
    """
    if workers < 0:
        raise JobError(f"cannot run {workers} workers: use 1 or more")
    if name == "local":
        from loggos.jobs.engines.local import LocalEngine

        return LocalEngine(workers)
    if name == "inline":
        from loggos.jobs.engines.inline import InlineEngine

        return InlineEngine()
    match = _DASK.fullmatch(name)
    if match is None and name != "fleet":
        raise JobError(f"there is no engine {name!r}: give local, inline, dask, or dask://HOST:PORT[?shuffle=files]")
    try:
        from loggos.jobs.engines.dask import DaskEngine
        from loggos.jobs.engines.dask_fleet import FleetDaskEngine
    except ImportError:
        raise JobError(missing_extra("running a job on Dask", "dask")) from None
    return DaskEngine(match[1] or "", match[2] != "files", workers) if match else FleetDaskEngine()
