"""Seeded records whose shape drifts, and what queries over them must return, worked out without any of Loggos."""

import json
from decimal import Decimal
from typing import NamedTuple

ABSENT = object()
NUMBERS = [
    lambda random: str(random.randint(-20, 120)),
    lambda random: str(random.randint(-999, 9999) / 100),
    lambda random: f"{random.randint(1, 9)}.0",
    lambda random: f"{random.randint(1, 9)}e{random.randint(0, 3)}",
    lambda random: str(2**53 + random.randint(1, 99)),  # beyond a double
    lambda random: str(2**63 + random.randint(0, 99)),  # beyond a bigint
    lambda random: f"{random.randint(10**16, 10**17)}.{random.randint(1, 99):02}",
]
TEXTS = [
    lambda random: json.dumps(random.choice(["tea", "Zürich", "", 'a "b"', "n/a", "null", "{", "茶"])),
    lambda random: f'"{random.randint(0, 200):03}"',
    lambda random: f'"0{random.randint(1, 9)}/0{random.randint(1, 9)}/2026"',
]
BOOLEANS = [lambda random: random.choice(["true", "false"])]
EMPTY = [lambda random: "null", lambda random: ABSENT]
UNREADABLE = [b'{"plain": 1, "nested', b"\xff\x01\x02"]


class Field(NamedTuple):
    """A place in a record: its SQL, its JSON with `%s` for the value, and its path."""

    sql: str
    template: str
    path: tuple


FIELDS = [
    Field("plain", '"plain": %s', ("plain",)),
    Field("orderid", '"orderId": %s', ("orderId",)),
    Field("nested.a.b.c.d", '"nested": {"a": {"b": {"c": {"d": %s}}}}', ("nested", "a", "b", "c", "d")),
    Field("items[1].price", '"items": [{"price": %s}]', ("items", 0, "price")),
]


def drifting_records(random):
    """Return values in phases, each with its own kinds. Some phases are long, so that a sample would miss the others."""
    families = [random.choice([NUMBERS, NUMBERS, NUMBERS, TEXTS, BOOLEANS]) for _ in FIELDS]
    phases = []
    for number in range(random.randint(3, 6)):
        choices = [NUMBERS + TEXTS + BOOLEANS if random.random() < 0.15 else family for family in families]
        makers = [random.choice(EMPTY if number and random.random() < 0.3 else each) for each in choices]
        phases.append([_record(random, makers) for _ in range(random.choice([1, 2, 30, 1_100]))])
    phases.append([None])
    if random.random() < 0.15:
        phases.append([random.choice(UNREADABLE)])
    random.shuffle(phases)
    records = [record for phase in phases for record in phase]
    if random.random() < 0.3:
        random.shuffle(records)
    return records


def _record(random, makers):
    texts = [make(random) for make in makers]
    members = [field.template % text for field, text in zip(FIELDS, texts, strict=True) if text is not ABSENT]
    random.shuffle(members)
    return ("{" + ", ".join(members) + "}").encode()


def cell(record, field):
    """Return the field's value in a readable record. Every number is a Decimal."""
    value = record and json.loads(record, parse_float=Decimal, parse_int=Decimal)
    if not value or field.path[0] not in value:
        return None
    for step in field.path:
        value = value[step]
    return value


def exact(value):
    """Return a value from a query in the form of `cell`, with its type, because True equals 1."""
    value = Decimal(str(value)) if type(value) in (int, float) else value
    return type(value), value
