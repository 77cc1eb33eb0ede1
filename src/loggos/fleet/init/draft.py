"""A fleet file that is being put together, with what its user should know about it."""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from typing import Final

Value = str | int | bool | list[str]
WEB: Final = "web"  # the process type that gets requests
_HEAD: Final = "# Deploy this folder with `loggos fleet apply`. Loggos's docs/reference/fleet-file.md lists all keys.\n"


@dataclass(slots=True)
class Draft:
    """The tables by header, each with its values and their comments by key."""

    name: str
    host: str
    tables: dict[str, dict[str, tuple[Value, str]]] = field(default_factory=dict)
    guesses: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)  # what the project has or needs, and the file does not cover
    steps: list[str] = field(default_factory=list)  # the commands to run before `apply`
    files: dict[str, str] = field(default_factory=dict)  # the text of other files to write, by name

    def put(self, table: str, key: str, value: Value, comment: str = "") -> None:
        """Set a key, in place of any earlier value."""
        self.tables.setdefault(table, {})[key] = (value, comment)

    def get(self, table: str, key: str) -> Value:
        """Return a key's value, or "" if it is not set."""
        return self.tables.get(table, {}).get(key, ("", ""))[0]

    def add_variable(self, name: str, value: str, comment: str = "") -> None:
        """Give all workloads a variable, unless they have it."""
        self.tables.setdefault("defaults.env", {}).setdefault(name, (value, comment))

    def add_secret(self, name: str, *, is_generated: bool = False) -> None:
        """Ask the user to set a secret, unless the variable is provided for."""
        command = f"loggos secret set {name} --app {self.name}"
        if name not in self.tables.get("defaults.env", ()) and not any(step.startswith(command) for step in self.steps):
            self.steps.append(command + " --generate" * is_generated)

    def withdraw_secret(self, name: str) -> str:
        """Stop asking the user to set a secret, and return the command that did, or ""."""
        command = f"loggos secret set {name} --app {self.name}"
        if command not in self.steps:
            return ""
        self.steps.remove(command)
        return command

    def use(self, name: str, variable: str) -> None:
        """Let all workloads use a database, which sets the variable."""
        used, comment = self.tables["defaults"].get("uses", ([], ""))
        assert isinstance(used, list)
        self.put("defaults", "uses", [*used, name], f"{comment} and ${variable}" if used else f"sets ${variable}")

    def propose_database(self) -> None:
        """Provide $DATABASE_URL by a database of the fleet, if the user would otherwise have to set it."""
        if command := self.withdraw_secret("DATABASE_URL"):
            name = "postgres" if "service.db" in self.tables else "db"
            self.use(name, "DATABASE_URL")
            self.put(f"postgres.{name}", "replicas", 1, "with 3, the database outlasts the loss of a node")
            other = f"To keep another database, remove it and `uses`, and run `{command}`"
            self.guesses.append(f"[postgres.{name}] provides $DATABASE_URL. It needs PostgreSQL on the nodes. {other}.")

    def append_command(self, key: str, command: str) -> None:
        """Add a step to the application's `build` or `release` command."""
        steps = [str(step) for step in (self.get("application", key), command) if step]
        if len(steps) > 1:
            steps = [
                f"({step}\n)" if "#" in step else f"({step})" if re.search(r";|\|\||\bcd ", step) else step for step in steps
            ]
        purpose = "prepares the files that replicas start from" if key == "build" else "runs once, before any replica changes"
        self.put("application", key, " && ".join(steps), purpose)

    def render(self) -> str:
        """Return the file's text."""
        lines = [_HEAD]
        for header in sorted(self.tables, key=lambda each: each.partition(".")[0]):
            lines.append(f"[{header}]")
            for key, (value, comment) in self.tables[header].items():
                remark = " ".join("".join(each if each.isprintable() else " " for each in comment).split())
                lines.append(f"{key} = {_toml(value)}" + (remark and f"    # {remark}"))
            lines.append("")
        return "\n".join(lines)


def _toml(value: Value) -> str:
    if isinstance(value, str) and '"' in value and "'" not in value and value.isprintable():
        return f"'{value}'"
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
