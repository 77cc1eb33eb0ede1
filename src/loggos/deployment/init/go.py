"""Guesses how to build and start a Go module. The build uses the Go that is installed on the cluster's nodes.

This is a step of `loggos init`, which fills a `Draft` of the project's deployment file. Commands are returned by process type, as
in a Procfile: `web` for a server, and `main` for any other program.
"""

from __future__ import annotations

import posixpath
import re
import shlex

from loggos.deployment.init.draft import WEB, Draft
from loggos.deployment.init.ports import SERVES, listening
from loggos.deployment.init.project import Project


def main_packages(project: Project) -> list[str]:
    """Return the folders that have a program, with the likeliest server first. The module's own folder is ""."""
    paths = [path for path, found in project.search(r"^package main\b") if "\nfunc main()" in found.string]
    folders = dict.fromkeys(posixpath.dirname(path) for path in paths if "go:build ignore" not in project.modules[path])
    serving = {posixpath.dirname(path) for path, _ in project.search(SERVES)}

    def rank(folder: str) -> tuple[bool, bool, bool]:
        """Sort tools last. Otherwise prefer a usual name for a server, and then a folder whose code starts a server."""
        is_tool = re.search("migrat|seed|gen|tool|script|cli|worker|admin", folder) is not None
        is_usual = re.search(r"(^|/|-)(server|web|api|app|http)$|^$", folder) is not None
        return is_tool, not is_usual, folder not in serving

    return sorted(folders, key=rank)


def add_go(draft: Draft, project: Project, commands: dict[str, str]) -> dict[str, str]:
    """Add the build to the draft, and return the commands.

    `commands` are those that the project declares. If there are any, all programs are built, and the commands are pointed at
    bin/. Otherwise only the likeliest program is built and run.
    """
    settings = dict(re.findall(r'(?m)^(module|go) +"?([^\s"]+)', project.text("go.mod")))
    module = re.sub(r"/v\d+$", "", settings.get("module", "app"))
    # Map each binary's name, which Go takes from its folder or else from the module, to the folder. The likeliest comes last.
    programs = {posixpath.basename(folder or module): folder for folder in reversed(main_packages(project))}
    if not programs:
        return commands
    *others, likeliest = programs
    _generate_templates(draft, project)
    names = list(programs) if commands else [likeliest]
    built = [shlex.quote(f"./{programs[name]}".rstrip("/")) for name in names]
    # Without a go.sum, -mod=mod lets Go write that file instead of failing.
    build = "go build" if project.has("go.sum") else "go build -mod=mod"
    draft.append_command("build", f"{build} -o bin/ {' '.join(built)}")
    draft.need(f"Go {settings.get('go', '1')} or later", "go.mod")
    if project.mentions(r"godotenv\.Load\(\)|SetConfigFile\(\"\.env"):
        draft.append_command("build", "touch .env")  # Programs often exit without a .env, and the user's is not uploaded.
    if commands:
        program = re.compile(rf"^({'|'.join(map(re.escape, programs))})(?!\S)")
        return {process: program.sub(r"bin/\1", command) for process, command in commands.items()}
    rest = f" The other programs are left out: {', '.join(others)}." if others else ""
    draft.guesses.append(f"The main package in ./{programs[likeliest]} is the program.{rest}")
    command = shlex.quote(f"bin/{likeliest}")
    for _, found in project.search(r'\b(?:Use|Name): +"(serve|server)\b'):  # a subcommand of Cobra or urfave/cli
        command += f" {found[1]}"
        break
    is_web = project.mentions(SERVES) or project.mentions(r"\bhttp\.Serve")
    return {WEB: listening(draft, project, command)} if is_web else {"main": command}


def _generate_templates(draft: Draft, project: Project) -> None:
    """Let the build run the template compiler templ, if the project has .templ files but not the Go code generated from them."""
    if project.named(r".*\.templ") and not project.named(r".*_templ\.go"):
        required = re.search(r"a-h/templ (v\S+)", project.text("go.mod"))
        version = required[1] if required else "latest"
        draft.append_command("build", f"go run github.com/a-h/templ/cmd/templ@{version} generate")
