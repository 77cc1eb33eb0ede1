"""Selects the files of a folder that are uploaded.

The first of these that mentions a path decides: a .loggosignore, the built-in list, a .gitignore. Within each kind the deepest
file comes first, and the files of enclosing folders count up to the root of a git repository, as they do for git.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from pathspec import GitIgnoreSpec

from loggos.base.errors import InputError
from loggos.fleet.code.archive import BUILT_NAME, FILES_MAX, LOCK_NAME, WHEELS_NAME, Member
from loggos.lib.tabular.text import describe_error, read_small_text

IGNORE_NAME: Final = ".loggosignore"
FOLDER_BYTES_MAX: Final = 256 << 20  # each task gets a copy of its own; data belongs in Loggos files
LARGEST_NAMED: Final = 5  # files, in the error about a folder's size
ALWAYS_IGNORED: Final = (
    ".git", ".venv", "__pycache__", ".DS_Store", ".mypy_cache", ".pytest_cache", ".ruff_cache",
    ".env", ".env.*", "*.profile", "loggos-data/", "authorities.json", "job.key",  # these hold secrets
    # So do these, which are at risk because a job's script may be in the user's home folder.
    ".ssh", ".gnupg", ".aws", ".azure", ".kube", ".netrc", ".pypirc", ".pgpass", ".git-credentials", ".*_history",
    "**/.config/gcloud", "**/.docker/config.json",
)  # fmt: skip
# A folder with one of these is a virtual environment, the data of a node or of `loggos up` with its secrets, or a runner's.
_FOREIGN_MARKS: Final = (("pyvenv.cfg",), ("identity.json", "journal"), ("node1/identity.json",), ("runner.lock", "tasks"))
_GENERATED: Final = (LOCK_NAME, "loggos.*.lock", WHEELS_NAME, BUILT_NAME)
_ADVICE: Final = f"list it in {IGNORE_NAME}"


class _Rules(NamedTuple):
    """The patterns of one ignore file, which are relative to the folder `base`. A lower `rank` takes precedence."""

    rank: int
    base: Path
    patterns: GitIgnoreSpec

    def verdict(self, path: Path, is_folder: bool) -> bool | None:
        """Return True if the path is ignored, False if it is included again, and None if no pattern matches it."""
        name = os.fsencode(path.relative_to(self.base).as_posix()).decode(errors="replace")  # RE2 takes only valid UTF-8.
        return self.patterns.check_file(name + "/" * is_folder).include


def list_folder(
    folder: Path, bytes_max: int = FOLDER_BYTES_MAX, is_left_out: Callable[[Path], bool] = lambda _: False
) -> list[Member]:
    """Return the files and symbolic links to upload. Raises InputError if one cannot be, or if they are too many or too large.

    `is_left_out` extends the built-in list.
    """
    members: list[Member] = []
    try:
        root = Path(os.path.realpath(folder, strict=True))
        built_in = _Rules(1, root, GitIgnoreSpec.from_lines(ALWAYS_IGNORED))
        for member in _walk(root, root, [built_in, *_enclosing_rules(root)], is_left_out):
            members.append(member)
            if len(members) > FILES_MAX:
                raise InputError(f"{folder} has more than {FILES_MAX:,} files: list those not needed in {IGNORE_NAME}")
    except OSError as error:
        raise InputError(f"{error.filename or folder} cannot be read: {describe_error(error)}") from error
    size_bytes = sum(member.size_bytes for member in members)
    if size_bytes > bytes_max:
        largest = sorted(members, key=lambda member: -member.size_bytes)[:LARGEST_NAMED]
        named = ", ".join(f"{member.name!r} ({member.size_bytes / (1 << 20):,.1f} MiB)" for member in largest)
        raise InputError(
            f"{folder} has {size_bytes / (1 << 20):,.1f} MiB, and at most {bytes_max >> 20} MiB can be uploaded. The largest "
            f"files are {named}: list those not needed in {IGNORE_NAME}, and keep data in Loggos files"
        )
    return members


def _enclosing_rules(root: Path) -> list[_Rules]:
    """Return the rules of the folders above `root` in its git repository, except any that ignore `root` itself."""
    repository = next((folder for folder in (root, *root.parents) if (folder / ".git").exists()), root)
    folders = [folder for folder in root.parents if folder.is_relative_to(repository)]
    return [rules for folder in folders for rules in _rules_in(folder) if not rules.verdict(root, is_folder=True)]


def _rules_in(folder: Path) -> Iterator[_Rules]:
    for rank, name in ((0, IGNORE_NAME), (2, ".gitignore")):
        if (folder / name).is_file():
            try:
                yield _Rules(rank, folder, GitIgnoreSpec.from_lines(read_small_text(folder / name).split("\n")))
            except ValueError as error:
                raise InputError(f"{folder / name} has an invalid pattern: {error}") from None


def _walk(root: Path, folder: Path, inherited: list[_Rules], is_left_out: Callable[[Path], bool]) -> Iterator[Member]:
    rules = sorted([*_rules_in(folder), *inherited], key=lambda each: each.rank)
    for path in sorted(folder.iterdir()):
        status = path.lstat()
        is_folder = stat.S_ISDIR(status.st_mode)
        verdicts = ((each.rank == 1 and is_left_out(path)) or each.verdict(path, is_folder) for each in rules)
        name = path.relative_to(root).as_posix()
        if next((verdict for verdict in verdicts if verdict is not None), False) or any(map(path.match, _GENERATED)):
            continue
        if stat.S_ISREG(status.st_mode):
            yield Member(name, path, status.st_size, is_executable=bool(status.st_mode & stat.S_IXUSR))
        elif path.is_dir() and _is_foreign(path):
            continue
        elif is_folder:
            yield from _walk(root, path, rules, is_left_out)
        elif stat.S_ISLNK(status.st_mode):
            yield Member(name, path, link=_link_target(root, path))


def _is_foreign(folder: Path) -> bool:
    return any(all(os.path.exists(folder / name) for name in names) for names in _FOREIGN_MARKS)


def _link_target(root: Path, link: Path) -> str:
    target = Path(os.path.realpath(link))
    if not target.is_relative_to(root):
        raise InputError(f"{link} is a link to {target}, which is outside the uploaded folder: copy it in, or {_ADVICE}")
    return os.path.relpath(target, link.parent)
