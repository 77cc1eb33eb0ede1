"""Builds the site with Zensical. A link to a missing page or heading fails the build."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tools.manual.site.pages import files_of, navigation, site_path, with_site_links
from tools.manual.site.scripts import copy_scripts

HERE = Path(__file__).parent
# Zensical ends a strict build with an exception after it has named the bad links. Any other traceback is shown.
STRICT_ABORT = re.compile(r"Traceback \(most recent call last\):\n(?: .*\n)+RuntimeError: Aborted because --strict.*\n")


def build(root: Path, directory: Path) -> Path:
    """Replace `directory` with a build of the manual in the checkout `root`, and return the site's first page."""
    if directory.exists():
        shutil.rmtree(directory)
    pages = directory / "pages"
    copy_scripts(pages / "scripts")
    shutil.copytree(HERE / "theme", directory / "theme")
    files = files_of(root)
    for file in files:
        copy = pages / site_path(file)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if file.endswith(".md"):
            copy.write_text(with_site_links(root, file, files), "utf-8")
        else:
            shutil.copy(root / file, copy)
    settings = (HERE / "settings.yml").read_text("utf-8")
    (directory / "mkdocs.yml").write_text(f"{settings}nav: {json.dumps(navigation(root))}\n", "utf-8")
    command = [sys.executable, "-m", "zensical", "build", "--strict"]
    done = subprocess.run(command, cwd=directory, stderr=subprocess.PIPE, encoding="utf-8", check=False)
    sys.stderr.write(STRICT_ABORT.sub("", done.stderr))
    if done.returncode:
        raise SystemExit("Cannot build the manual's site. Correct the pages that the messages above name.")
    return directory / "site" / "index.html"
