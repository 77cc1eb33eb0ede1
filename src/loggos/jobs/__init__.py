"""Resumable MapReduce jobs over any fsspec file system (docs/guides/jobs.md).

`model.py` is the API for users. `steps/` implements the map and reduce tasks, and `inputs/` reads their input. `coordinator.py`
runs the tasks that `scheduler.py` picks on one of the `engines/`, and records its progress in the `ledger/`.
"""
