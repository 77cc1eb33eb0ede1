"""Loads a job's code from a reference to it: FILE.py:NAME, "sort", or the arguments of a Hadoop Streaming command."""

from __future__ import annotations

import os
import runpy
import traceback
from collections.abc import Sequence

from loggos.jobs import model
from loggos.jobs.model import Job
from loggos.jobs.records import JobError
from loggos.jobs.shipping import add_import_paths


def load_job(code: Sequence[str]) -> Job:
    """Load the job that `code` refers to: ["FILE.py:NAME"], ["sort"], or Hadoop Streaming arguments. Raises JobError.

    Workers cannot import the job's file, so its definitions are pickled by value. They do import the modules that the file
    imports.
    """
    if not code:
        raise JobError("this job is not a global variable of a file: resume it by calling run(…, id=…) in its program")
    if len(code) > 1:
        from loggos.jobs.hadoop_streaming import parse_streaming_args

        return parse_streaming_args(code).job
    if code[0] == "sort":
        return model.sort
    file, _, name = code[0].rpartition(":") if not os.path.isfile(code[0]) else (code[0], "", "")
    if not os.path.isfile(file):
        raise JobError(f"there is no file {file or code[0]}: name a job as FILE.py:NAME")
    file = os.path.abspath(file)
    jobs = {each: value for each, value in _run_file(file).items() if isinstance(value, Job)}
    if not name and len(jobs) == 1:
        (name,) = jobs
    if name not in jobs:
        raise JobError(f"{file} has the jobs {', '.join(jobs) or '(none)'}: name one of @loggos.job as FILE.py:NAME")
    return jobs[name].with_reference(f"{file}:{name}")


def make_importable(file: str) -> str:
    """Let this process import what the job's file at this absolute path imports. Return the module name under which it runs."""
    root = os.path.dirname(file)
    name = "__job__"
    while os.path.isfile(os.path.join(root, "__init__.py")) and root != os.path.dirname(root):
        root, package = os.path.split(root)
        name = f"{package}.{name}"  # so that relative imports work
    add_import_paths([root, os.path.dirname(file), os.getcwd()])
    return name


def _run_file(file: str) -> dict[str, object]:
    name = make_importable(file)
    model.LOADING.append(file)
    try:
        return runpy.run_path(file, run_name=name)
    except JobError:
        raise
    except Exception as error:
        raise JobError(f"{file} cannot be loaded:\n{''.join(traceback.format_exception(error, limit=-1)).rstrip()}") from None
    finally:
        model.LOADING.pop()
