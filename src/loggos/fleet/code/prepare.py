"""The program that a runner starts before a task's command, as the task's user and in its empty working directory.

    python -m loggos.fleet.code.prepare ARCHIVE SHA256 [ENVIRONMENTS LOCK [NEEDED_LOCK ...]]

It unpacks the archive there, so that no task can change the code of another, and makes sure that the lock's environment exists.
With a build command, the directory gets that command's result. An application takes both from the cluster (stored.py).
Its last line of output on failure is the cause that `loggos fleet why` shows.
"""

from __future__ import annotations

import hashlib
import json
import os
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import IO, Final

from loggos.base.errors import InputError
from loggos.fleet.code.archive import LOCK_NAME, digest_of, require_free_space, unpack
from loggos.fleet.code.build_files import BuildFiles, is_code
from loggos.fleet.code.link import AgentLink, own_network
from loggos.fleet.code.request import REQUEST_VARIABLE, Request
from loggos.fleet.runner.interface import ALLOWED_PROXIES, ALLOWED_PROXIES_OF_UVICORN, ARCHIVE_DAMAGED
from loggos.fleet.runner.node_ca import without_default_node_ca
from loggos.protocols.s3_variables import CA_VARIABLES, KEY_VARIABLES

_OWN_VARIABLES: Final = ("HOME", "TMPDIR", "PORT", "TERM", "TERM", "CUDA_VISIBLE_DEVICES")  # differ between tasks, like LOGGOS_*
_DAMAGED: Final = "the node's copy of the code was changed after it was submitted, and has been removed"


def prepare(archive: str, sha256: str, *environment: str) -> None:
    """Unpack an archive into the working directory, and build its environment if it has one. Raises InputError or OSError."""
    request = Request(**json.loads(os.environ.get(REQUEST_VARIABLE, "{}")))
    if request.agent and request.agent_network and own_network() not in (0, request.agent_network):
        _log("This task uses no stored build or environment, because its runner is not in the network namespace of its node")
        request = request._replace(agent="")
    if request.downloads:  # By this folder, the agent also finds the environments of a removed application.
        Path(request.downloads).mkdir(mode=0o700, parents=True, exist_ok=True)
    with open(archive, "rb") as file:
        if digest_of(file) != sha256:  # F11
            try:
                Path(archive).unlink(missing_ok=True)
            except PermissionError:  # It belongs to the node's user, so the runner removes it.
                _log(_DAMAGED)
                sys.exit(ARCHIVE_DAMAGED)
            raise InputError(_DAMAGED)
        require_free_space(Path.cwd(), os.fstat(file.fileno()).st_size)
        path = _ensure_environment(file, request, Path(environment[0]), environment[1], environment[2:]) if environment else None
        if request.build:
            _provide_build(file, sha256, request, path, environment[1] if environment else "")
        else:
            unpack(file, Path.cwd(), lambda name: is_code(str(name)))
    if request.agent and request.assets:
        from loggos.fleet.code.assets import carry_assets

        carry_assets(AgentLink(request, _log).open_revision, Path.cwd(), _log, **request.assets)


def _ensure_environment(archive: IO[bytes], request: Request, root: Path, lock: str, needed: Sequence[str]) -> Path:
    from loggos.fleet.code.environments import Environments
    from loggos.fleet.code.stored import Stored

    def build(path: Path) -> None:
        from loggos.fleet.code.installation import build_environment, trim_packages

        with tempfile.TemporaryDirectory() as scratch:
            unpack(archive, Path(scratch), lambda _: True)
            with Path(scratch, LOCK_NAME).open("rb") as file:
                if digest_of(file) != lock:  # Otherwise one workload could fill the environment of another's lock.
                    raise InputError("the locked requirements are not those that were submitted: apply the folder again")
            variables = {**os.environ, **request.installer, **credentials}
            restore = lambda: bool(request.agent) and stored.restore_packages(path, lock)
            build_environment(path, Path(scratch), variables, _log, cache=cache, restore=restore)
            trim_packages(path, request.kept_folders)

    stored = Stored(request, _log)
    cache = Path(request.downloads, "uv") if request.downloads else None
    credentials = {name: value for name, value in os.environ.items() if name.startswith("UV_INDEX_")}
    environments = Environments(root)
    environments.evict([lock, *needed])
    path = environments.ensure(lock, build, Path(os.environ.get("VIRTUAL_ENV", "")).name)
    if request.agent:
        stored.store_packages(path, lock)
    return path


def _provide_build(archive: IO[bytes], sha256: str, request: Request, environment: Path | None, lock: str) -> None:
    from loggos.fleet.code.builds import Builds, finish, run_build, settle
    from loggos.fleet.code.downloads import cache_variables, using
    from loggos.fleet.code.inputs import build_inputs, files_digest
    from loggos.fleet.code.stored import Stored
    from loggos.fleet.code.toolchains import without_toolchains

    work = Path.cwd()
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("UV_INDEX_", REQUEST_VARIABLE))}
    variables = without_default_node_ca(variables)  # which would replace the CA of the node's registry
    variables["PYTHONPATH"] = request.python_path
    builds = Builds(Path(request.builds))
    files = BuildFiles(request.build_inputs, request.build_only)

    def key_on_node(**changed: str) -> str:
        return _key_on_node(files_digest(archive, sha256, request, lock), request, variables | changed)

    def build() -> None:
        files.unpack_inputs(archive, work, _log)
        with using(Path(request.downloads, "build")) if request.downloads else nullcontext() as cache:
            settings = {**request.registries, **(cache_variables(cache, work) if cache else {}), **variables}
            run_build(request.build, settings, _log, has_inputs=bool(request.build_inputs))
        finish(work, files, _log)

    def build_for_cluster() -> None:
        path = variables.get("PATH", "")
        key = next(filter(builds.has, (key_on_node(), key_on_node(PATH=without_toolchains(path)))), "")
        if key and not request.rebuild:  # from before an upgrade, and the index may be unreachable
            builds.provide(key, work, build)
            settle(work)
        else:
            build()

    if request.agent:
        Stored(request, _log).provide_build(lambda: build_inputs(archive, sha256, request, lock), environment, build_for_cluster)
    else:
        builds.provide(key_on_node(), work, build)
    files.add_other_files(archive, work, _log)


def _key_on_node(sha256: str, request: Request, variables: Mapping[str, str]) -> str:
    own = (*_OWN_VARIABLES, *KEY_VARIABLES, *CA_VARIABLES, ALLOWED_PROXIES, ALLOWED_PROXIES_OF_UVICORN)
    secrets = variables.get("LOGGOS_SECRETS") or "\0"  # differs between tasks, and a database's URL contains it
    values = {name: value.replace(secrets, "") for name, value in variables.items()}
    shared = sorted(item for item in values.items() if item[0] not in own and not item[0].startswith("LOGGOS_"))
    return hashlib.sha256(json.dumps([sha256, request.build, request.inputs, shared, sys.version_info[:2]]).encode()).hexdigest()


def _log(line: str) -> None:
    sys.stderr.write(f"{line}\n")
    sys.stderr.flush()


if __name__ == "__main__":
    try:
        prepare(*sys.argv[1:])
    except (InputError, OSError) as failure:
        sys.exit(str(failure))
