"""Finds out how a program that starts its own server learns its port."""

from __future__ import annotations

import re
from typing import Final

from loggos.deployment.init.draft import PROXY_PORT, WEB, Draft
from loggos.deployment.init.project import Project
from loggos.deployment.init.variables import Variable, read_variables

SERVES: Final = (
    r"\.listen\(|createServer\(|\bserve\(\{|ListenAndServe|\.(Run|Start|Listen)\((\)|\"[\w.]*:|\w*([aA]ddr|[pP]ort))"
    r"|\b(run_app|ui\.run|uvicorn\.run|serve_forever|app\.run|app\.run_server)\(|^serve\("
)
_OWN: Final = r"(?:\w+_)?(?:HTTP|SERVER|APP|API|WEB|LISTEN|BACKEND)_"
_FLAG: Final = (  # of Go's flag package, of Cobra, and of argparse
    r"""(?:(?:[fF]lag\w*|\bfs)(?:\(\))?\.(?:String|Int|Uint)\w*\((?:&[\w.]+, *)?"|add_argument\(["']--)"""
    r"""((?:(?:http|listen|server|web)[-_.]?)?(?:port|addr|address)|listen|http|bind)["'](, *":)?"""
)
_FIXED: Final = (
    r"""(?:listen|Listen\w*|Run|Start)\(\s*["']?(?:[\w.]*:)?(?!6060)(\d{2,5})\b""",  # 6060 is for Go's profiler.
    r"""(?:Addr|addr)\w*\s*(?::=|=|:)\s*"[\w.]*:(\d{2,5})\"""",
    r"""(?i)\b(?:server_?|http_?|default_?)?port\s*(?::=|=|:)\s*["']?:?(?!5432|6379|3306|587|465|2[125]\b)(\d{2,5})\b""",
)
_LOOPBACK: Final = r"""(?:listen|Listen\w*|Run|Start|Addr:|run)\(?[^\n=(]{0,40}=? *["'](?:localhost|127\.0\.0\.1)[:"']"""


def _is_own(project: Project, variable: Variable, pattern: str) -> bool:
    """Return whether a variable's name is the project's, followed by a match of the pattern."""
    return variable.name.startswith(project.prefixes) and re.fullmatch(pattern, variable.purpose) is not None


def _is_host(project: Project, variable: Variable) -> bool:
    is_named = re.fullmatch(r"(\w+_)?(LISTEN|BIND)_(HOST|IP|IPV4)", variable.name) or _is_own(project, variable, "HOST")
    return bool(is_named) and variable.default in ("localhost", "127.0.0.1")


def listening(draft: Draft, project: Project, command: str) -> str:
    """Return the command with what passes $PORT to it. A port that is fixed in the code goes into the draft instead."""
    variables = read_variables(project)
    hosts = [name for name, each in variables.items() if name == "HOST" or _is_host(project, each)]
    if not hosts and (path := project.mentions(_LOOPBACK)):
        draft.warnings.append(f"{path} seems to listen only on localhost. On several machines, it must listen on 0.0.0.0.")
    command = "".join(f"{name}=$LOGGOS_HOST " for name in hosts) + command
    if "PORT" in variables or (project.requires("gin") and project.mentions(r"\.Run\(\)")):  # Gin reads it.
        return command
    for name, variable in variables.items():
        if re.fullmatch(f"{_OWN}PORT", name) or _is_own(project, variable, "PORT"):
            return f"{name}=$PORT {command}"
        if re.fullmatch(f"({_OWN})?ADDR(ESS)?", name) or _is_own(project, variable, "ADDR(ESS)?|LISTEN"):
            return f"{name}=$LOGGOS_BIND_HOST:$PORT {command}"
    for _, found in project.search(_FLAG):
        is_number = "port" in found[1] and not found[2]
        return f"{command} --{found[1]} {'' if is_number else '$LOGGOS_BIND_HOST:'}$PORT"
    settings = project.texts("config.y*ml", "config.toml", "config/config.*ml", "configs/config.*ml")
    ports = [(path, int(found[1])) for pattern in _FIXED for path, found in project.search(pattern)]
    ports += [("its configuration", int(port)) for port in re.findall(_FIXED[-1], settings)]
    exposed = re.findall(r"(?m)^EXPOSE +(\d{2,5})\b", project.texts("Dockerfile"))
    for port in exposed[:1]:  # It tells which of the code's numbers it is.
        ports = [(path, int(port)) for path, _ in project.search(rf"(?i)(port|addr|listen).*\b{port}\b")] + ports
    for path, port in (each for each in ports if 0 < each[1] < 65536):
        draft.put(f"service.{WEB}", "port", port, f"fixed in {path}")
        cost = "the proxy has that port by default" if port == PROXY_PORT else "a node can run only one replica at a time"
        cost = "only root may listen there" if port < 1024 else cost
        draft.warnings.append(f"The port {port} is fixed in {path}, and {cost}. Make it listen on $PORT, and remove `port`.")
        return command
    draft.warnings.append(f"Cannot tell on which port {WEB} listens. Make it listen on $PORT, or set `port`.")
    return command
