"""Jobs that many tests run, and how their output is looked at."""

import os
from collections import Counter
from contextlib import chdir, contextmanager
from pathlib import Path

import fsspec

import loggos
from loggos.host.processes import child_environment
from tests.cli.forked import run_loggos

SMALL = {"split_bytes": 3_000, "reducers": 3}


@contextmanager
def apart(folder):
    before = dict(os.environ)
    os.environ["LOGGOS_JOBS"] = str(folder / "home")
    os.environ.pop("LOGGOS_CLUSTER", None)
    try:
        with chdir(folder):
            yield
    finally:
        os.environ.clear()
        os.environ.update(before)


@loggos.job
class words:
    combine = sum

    def map(self, line):
        self.count("words", len(line.split()))
        return [(word, 1) for word in line.split()]


@loggos.job
class index:
    """Its values are not sorted, so it shows the order in which they come."""

    def map(self, line):
        for place, word in enumerate(line.split()):
            yield word, f"{self.file[-1]}{place}"

    def reduce(self, word, places):
        self.write("sizes", (word, len(places)))
        yield word, " ".join(places)


@loggos.job
class by_count:
    def map(self, pair):
        yield pair[1], pair[0]

    def reduce(self, count, words):
        self.count("counts")
        yield count, words


@loggos.job
class same:
    output = "jsonl"

    def map(self, record):
        yield record


two_steps = words.then(by_count)
THREE = {"words": words, "index": index, "two steps": two_steps}


def tree(url):
    fs, top = fsspec.url_to_fs(str(url))
    return {os.path.relpath(path, top): fs.cat_file(path) for path in fs.find(top)}


def text(url):
    return b"".join(content for name, content in sorted(tree(url).items()) if name.startswith("part-")).decode()


def counted():
    """The right lines of a word count of in/."""
    counts = Counter(word for path in Path("in").iterdir() for word in path.read_text("utf-8").split())
    return sorted(f"{word}\t{count}" for word, count in counts.items())


def outcome(job, output, input="in", **options):
    counters = job.run(input, output, **{**SMALL, "engine": "inline", **options}).counters
    return tree(output), counters


def command(*words, code=0, **environment):
    """What `loggos` says."""
    done = run_loggos(words, child_environment() | environment, 600)
    assert done.returncode == code, done.stderr + done.stdout
    return done.stderr + done.stdout
