"""What a runner reports of its directory."""

import os

from loggos.fleet.runner.folder_sizes import FolderSizes
from loggos.fleet.runner.interface import LogSource
from loggos.fleet.runner.layout import Layout
from loggos.fleet.runner.log_store import LogStore

SIZE = 1 << 18


def measure(sizes, device):
    while True:
        if (found := sizes.advance(device)) is not None:
            return {name: size // SIZE for name, size in found.items() if size >= SIZE}


def test_each_file_counts_once_and_only_on_its_own_disk(tmp_path):
    layout = Layout(tmp_path)
    layout.create()
    logs = LogStore(layout)
    logs.open(7, LogSource(application="shop"))
    for folder in layout.cache, layout.task(7), layout.output(7), layout.volume("db"):
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "file").write_bytes(os.urandom(SIZE))
    os.link(layout.cache / "file", layout.cache / "link")
    sizes = FolderSizes(logs)
    device = tmp_path.stat().st_dev
    assert measure(sizes, device) == {"builds": 1, "tasks/7": 1, "output/shop": 1, "volumes/db": 1}
    assert measure(sizes, device + 1) == {}
