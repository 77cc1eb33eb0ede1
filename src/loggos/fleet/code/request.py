"""What an agent asks of `prepare` besides its arguments. It travels in a variable, because it may contain passwords."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

REQUEST_VARIABLE: Final = "LOGGOS_PREPARE"  # a JSON object; an agent of 0.7.0 sets none
CODE_VARIABLE: Final = "LOGGOS_CODE"  # the task's copy of the folder, from which its own packages are imported
CODE: Final = "code"  # in the place of an artifact's kind, it stands for the uploaded folder
CHALLENGE: Final = b"prove "  # begins a line, before a call, that the agent must sign with the ticket of the task that it names
CACHES: Final = "applications"  # the folder in a node's cache that has their download caches
BUILD: Final = "build"  # the kind of artifact that is the folder after the build command
ENVIRONMENT: Final = "environment"  # the kind that is the installed packages of a lock


class Request(NamedTuple):
    """The settings for one task's preparation."""

    installer: Mapping[str, str] = {}  # the node's variables for uv, which no command of the workload gets
    kept_folders: Mapping[str, Sequence[str]] = {}  # the only subfolders that stay in these folders of installed packages
    registries: Mapping[str, str] = {}  # the node's variables for npm and Go, which only the build command gets
    python_path: str = ""  # the task's $PYTHONPATH; `prepare` itself runs with the node's
    build: Sequence[str] = ()
    builds: str = ""  # the folder of the node's own builds
    inputs: str = ""  # what such a build depends on besides the archive and the variables
    downloads: str = ""  # the folder of the application's download caches
    agent: str = ""  # the address of the socket through which artifacts pass, or "" if the node makes its own
    agent_user: int = 0
    agent_network: int = 0  # the namespace in which that address exists
    ticket: str = ""  # identifies the task to the agent
    must_store: bool = False  # a release waits for the task, which therefore fails if its environment cannot be stored
    variables: Mapping[str, str] = {}  # on which a build may depend, each with a text that changes with its value
    build_variables: Sequence[str] | None = None
    build_inputs: Sequence[str] = ()
    build_only: Sequence[str] = ()
    rebuild: int = 0
    assets: Mapping[str, Any] = {}  # the options of `carry_assets`
