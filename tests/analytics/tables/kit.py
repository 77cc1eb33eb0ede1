"""What the tests of the sink share. Tables are read back through pyiceberg's own scan."""

import json
import time
import uuid

import pyarrow as pa

from loggos.analytics.decoding.schema import TopicSchema
from loggos.analytics.tables.catalog import LoggosCatalog
from loggos.analytics.tables.pointers import Pointers
from loggos.analytics.tables.policy import DAY_MS
from loggos.analytics.tables.sink import Sink, SinkOptions, store_of
from loggos.analytics.tables.summary import describe
from loggos.client.streams.arrow_batches import SCHEMA, OffsetRange
from tests.cli.kit import loggos


def new_name():
    return f"t{uuid.uuid4().hex[:12]}"


def load(client, name):
    return LoggosCatalog(cluster=client).load_table(name)


def summary(client, name):
    pointers = Pointers(client)
    return describe(pointers, pointers.get(name))


def column(client, name, field="n"):
    """The values of a column, ordered by partition and offset."""
    rows = load(client, name).scan().to_arrow().sort_by([("_topic_partition", "ascending"), ("_offset", "ascending")])
    return rows[field].to_pylist()


def copy_numbers(client, name, end):
    """Make a table hold the numbers below `end`, as a copy of the topic `numbers`."""
    Sink(Numbers(end), store_of(client, name), SinkOptions()).run()


def add_reader(cluster, folder, user, resource):
    """Add a user who may read a resource such as "tables orders", and return the path of the user's profile."""
    path = str(folder / f"{user}.profile")
    loggos("user", "add", user, "--output", path, "--profile", str(cluster.profile))
    loggos("grant", user, *resource.split(), "--op", "read", "--profile", str(cluster.profile))
    return path


def batch_of(values, start=0):
    records = [{"partition": 0, "offset": offset, "value": value} for offset, value in enumerate(values, start)]
    return pa.RecordBatch.from_pylist(records, SCHEMA)


class Clock:
    """A wall clock that only the test advances. It starts at the last midnight, as files get their times from the real one."""

    def __init__(self):
        self.ms = int(time.time() * 1000) // DAY_MS * DAY_MS

    def __call__(self):
        return self.ms


class Numbers:
    """A source of one partition with `end` records, of which the one at offset N is {"n": N}."""

    topic = "numbers"
    stored_schema = TopicSchema()

    def __init__(self, end=0):
        self.end = end

    def topic_id(self):
        return "id"

    def schema(self, options):
        return self.stored_schema

    def available(self, positions):
        return [OffsetRange(0, 0, self.end)]

    def read(self, ranges, headers=False):
        for _, start, end in ranges:
            for first in range(start, end, 100):
                yield batch_of([json.dumps({"n": n}).encode() for n in range(first, min(first + 100, end))], first)

    def show_lag(self, group, offsets):
        pass

    def close(self):
        pass


class Texts(Numbers):
    """A source with these values, in batches of `size`."""

    def __init__(self, *values, size=100):
        self.values = list(values)
        self._size = size

    def available(self, positions):
        return [OffsetRange(0, 0, len(self.values))]

    def read(self, ranges, headers=False):
        for _, start, end in ranges:
            for first in range(start, end, self._size):
                yield batch_of(self.values[first : min(first + self._size, end)], first)
