"""The names of Loggos that a stored job's records can contain.

`python -m tests.release.pickled_names COMMIT` appends those of a release to `pickled_names.txt`. It runs that release's code.
"""

from __future__ import annotations

import inspect
import subprocess
import sys
import tempfile
from importlib import import_module
from pathlib import Path

from loggos.jobs import frames

TABLE = Path(__file__).with_name("pickled_names.txt")


def listed() -> list[tuple[str, str]]:
    """Return each recorded name with its module."""
    rows = [line.split() for line in TABLE.read_text("utf-8").splitlines() if not line.startswith("#")]
    return [(module, name) for module, *names in rows for name in names]


def load(module: str, name: str) -> object:
    """Unpickle a reference to a class or function, as a job does."""
    return frames.loads(b"key", frames.sign(b"key", f"c{module}\n{name}\n.".encode()))


def unlisted(public: list[str]) -> list[str]:
    """Return lines for the names under which the imported Loggos pickles the `public` paths and the listed objects."""
    parts = [path.rpartition(".") for path in public]
    objects = [getattr(import_module(module), name) for module, _, name in parts] + [load(*each) for each in listed()]
    pickled = {(each.__module__, each.__qualname__) for each in objects if inspect.isclass(each) or inspect.isfunction(each)}
    modules: dict[str, list[str]] = {}
    for module, name in sorted(pickled - set(listed())):
        if module.startswith("loggos.") and "<locals>" not in name:
            modules.setdefault(module, []).append(name)
    return [" ".join([module, *names]) for module, names in modules.items()]


def record(commit: str) -> None:
    # The release's process imports this module too, and these helpers need the working tree's code.
    from tests.chaos.releases import ROOT, released
    from tests.cli.kit import environment
    from tests.release.public_api import documented, public_paths, released_tree

    tree = released_tree(commit)
    public = [path for path in public_paths(tree, documented()) if tree.find(path)]
    program = "import sys; from tests.release.pickled_names import unlisted; print(*unlisted(sys.argv[1:]), sep='\\n')"
    with tempfile.TemporaryDirectory() as folder:
        variables = environment(PYTHONPATH=str(released(Path(folder), commit)))
        lines = subprocess.check_output([sys.executable, "-c", program, *public], cwd=ROOT, env=variables, encoding="utf-8")
    if lines.strip():
        with TABLE.open("a", encoding="utf-8") as table:
            table.write(f"# Added by {commit}.\n{lines}")


if __name__ == "__main__":
    for release in sys.argv[1:]:
        record(release)
