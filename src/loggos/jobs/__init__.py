"""Resumable MapReduce jobs over any fsspec file system (docs/guides/jobs.md).

A job is a sequence of steps, each with a map phase and an optional reduce phase. `model.py` is the API for users. `steps/`
implements the map and reduce tasks, and `inputs/` reads their input. `coordinator.py` drives a job: it runs the tasks that
`scheduler.py` picks on one of the `engines/` (local processes, Dask or inline), and records the job's progress in a durable log,
the `ledger/`.
"""
