"""Inferred types hold every value, whatever the order of the records."""

import sys
from datetime import date
from decimal import Decimal
from functools import reduce

import duckdb
import pyarrow as pa
import pytest
from hypothesis import given
from hypothesis import strategies as st

from loggos.analytics.decoding.conversion import convert
from loggos.analytics.decoding.formats import Hint
from loggos.analytics.decoding.shapes import DEPTH_MAX, FIELDS_MAX, WIDTH_MAX, Shape, shape_of
from loggos.analytics.decoding.types import MapOf
from loggos.analytics.decoding.values import Records
from tests.analytics.decoding.json_texts import NUMBERS, OBJECTS, field_a, records


def read_a(batch, **options):
    return convert(batch.member("a"), shape_of(batch).fields["a"].type(("a",), **options), ("a",))


def select(expression, batch):
    with duckdb.connect() as connection:
        return connection.from_arrow(pa.table({"a": read_a(batch).array})).aggregate(expression).fetchall()[0]


@pytest.mark.slow
@given(st.lists(OBJECTS, max_size=4), st.randoms())
def test_order_and_batches_do_not_change_a_shape(texts, random):
    offsets = random.sample(range(len(texts)), len(texts))
    parts = [offsets[:2], offsets[2:3], offsets[3:]]
    shapes = [shape_of(Records(pa.array([texts[n] for n in part], pa.string()), None, pa.array(part, "int64"))) for part in parts]
    assert reduce(Shape.merge, shapes) == shapes[2].merge(shapes[1].merge(shapes[0])) == shape_of(records(*texts))


@given(st.lists(NUMBERS, min_size=1, max_size=3))
def test_a_number_keeps_its_digits_or_is_a_misfit(texts):
    batch = field_a(texts)
    cells, misfits = read_a(batch)
    assert cells.null_count == len(misfits)
    assert not misfits or list(shape_of(batch).conflicts())
    for text, cell in zip(texts, cells.to_pylist(), strict=True):
        if isinstance(cell, float) and text != "NaN":
            assert Decimal(text) in map(Decimal, [repr(cell), *(f"{cell:.{digits}e}" for digits in range(70))])
        elif isinstance(cell, int | Decimal):
            assert cell == Decimal(text)


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        ("3 9223372036854775807", "bigint"),
        ("3 2.5", "double"),
        ("0.30000000000000004 0.10000000000000001 1e-300 NaN -Infinity", "double"),
        ("1e300 1152921504606846976", "double"),
        ("1 18446744073709551615", "decimal(38,0)"),
        ("1.5 9007199254740993", "decimal(38,1)"),
        ("99999999999999.99", "decimal(38,2)"),
        ("1.123456789012345678", "decimal(38,18)"),
        ('"007" null', "text"),
    ],
)
def test_types_widen(texts, expected):
    batch = field_a(texts.split())
    assert shape_of(batch).column("a").type == expected
    assert not read_a(batch).misfits


def test_a_mixed_field_is_read_as_the_chosen_kind_and_spares_its_siblings():
    batch = records({"a": {"n": 1, "ok": 1}}, {"a": {"n": "007", "ok": 2}})
    ((path, mixed),) = shape_of(batch).conflicts()
    assert (path, mixed.describe()) == (("a", "n"), "a number (partition 0, offset 0) and text (partition 0, offset 1)")
    first = read_a(batch)
    assert first.array.to_pylist() == [{"n": 1, "ok": 1}, {"n": None, "ok": 2}]
    assert [(str(each), each.original, each.kind) for each in first.misfits] == [("a.n is text, not a number", '"007"', "text")]
    assert read_a(batch, choose=lambda *_: "text").array.field("n").to_pylist() == [None, "007"]
    assert read_a(batch, choose=lambda *_: "json").array.field("n").to_pylist() == ["1", '"007"']
    assert not list(shape_of(batch, {"a": {"ok"}}).conflicts())


def test_every_key_gets_a_name():
    shape = shape_of(records({"N": 1, "": 1, "time": 1, 'a"\0': 1, "\ud800": 1}, {"n": 1}, {"n": 1}))
    assert list(shape.names({"time"}).values()) == ["value_N", "value_", "value_time", 'a"\\u0000', "\\ud800", "n"]


def test_a_bad_record_does_not_affect_its_neighbours():
    batch = records('{"a":', "1}", '{"a":1}\n{"a":2}', "", b'{"b":"\xff"}', "[" * 100_000, " [] ", "null", None, '{"a":1,"a":7}')
    assert read_a(batch).array.to_pylist() == [None] * 9 + [7]
    assert (list(batch.unreadable), list(batch.not_objects)) == ([0, 1, 2, 3, 4, 5], [6, 7])


def test_wide_and_deep_objects_are_compared_as_numbers():
    assert select("max(a.C299)", records(*({"a": {f"c{key}": n for key in range(300)}} for n in (9, 10)))) == (10,)
    depth = DEPTH_MAX - 1
    assert select(f"max(a{'.b' * depth})", field_a('{"b":' * depth + n + "}" * depth for n in ("9", "10"))) == (10,)


@pytest.mark.parametrize("count", [300, FIELDS_MAX + 50])
def test_an_object_whose_keys_are_data_is_a_map(count):
    batch = records(*({"a": {f"k{n}": n}} for n in range(count)), {"a": {"k9": 10.5}})
    shape = shape_of(batch).fields["a"]
    assert len(shape.fields) <= FIELDS_MAX
    assert isinstance(shape.type(), MapOf)
    assert select(f"max(a.k9), max(a['k{count - 1}'])", batch) == (10.5, count - 1)


def test_maps_inside_maps_stay_bounded():
    inner = shape_of(records({f"k{n}": n for n in range(500)}))
    shape = shape_of(records({"a": {f"k{n}": {} for n in range(WIDTH_MAX // 500)}}))
    shape.fields["a"].fields = dict.fromkeys(shape.fields["a"].fields, inner)  # Reading that many fields would take seconds.
    merged = Shape().merge(shape).fields["a"]
    assert (merged.fields, merged.type()) == ({}, MapOf(inner.type()))


def test_hints_give_types_but_never_round():
    hints = {("a", None, "on"): Hint("date"), ("a", None, "price"): Hint("decimal", 4, 2), ("a", None, "n"): Hint("date")}
    batch = records({"a": [{"on": "2026-01-02", "price": 123.456, "n": 5}]})
    assert read_a(batch, hints=hints).array.to_pylist() == [[{"on": date(2026, 1, 2), "price": Decimal("123.456"), "n": 5}]]


def test_a_record_nested_near_the_recursion_limit_is_converted_or_unreadable():
    depths = range(sys.getrecursionlimit() - 150, sys.getrecursionlimit(), 15)
    batch = field_a('{"b":' * depth + "1" + "}" * depth for depth in depths)
    assert read_a(batch).array.null_count == len(batch.unreadable)
