"""MapReduce over any file system that fsspec knows, which resumes where it was killed (docs/guides/jobs.md).

`model.py` is what users write, `steps/` what tasks do with it, `inputs/` what they read. `coordinator.py` has `engines/` run the
tasks that `scheduler.py` picks, and keeps all that it must not forget in `ledger/`.
"""
