"""Each fast path gives what the plain one gives."""

import json
from functools import reduce

import pyarrow as pa
from hypothesis import example, given
from hypothesis import strategies as st

from loggos.analytics.decoding.columns import UNITS
from loggos.analytics.decoding.conversion import convert
from loggos.analytics.decoding.numbers import Numbers, measure, measure_one
from loggos.analytics.decoding.scalars import convert_all, convert_one
from loggos.analytics.decoding.shapes import shape_of
from loggos.analytics.decoding.types import Scalar, arrow_type
from tests.analytics.decoding.json_texts import INTEGERS, NUMBERS, OBJECTS, SCALARS, TIMES, field_a, records

NAMES = ["null", "boolean", "int", "bigint", "double", "text", "json", "decimal(5,2)", "decimal(38,0)", "decimal(38,20)", *UNITS]
TYPES = [Scalar(name, "", inferred) for name in NAMES for inferred in (False, True)]
TYPES += [Scalar(name, unit) for name, units in UNITS.items() for unit in units]


def parse(text):
    return json.loads(text, parse_int=str.encode, parse_float=str.encode, parse_constant=str.encode)


@given(st.one_of([st.lists(each | st.just("null"), max_size=3) for each in (INTEGERS, NUMBERS, TIMES, SCALARS)]))
@example(['"0001-01-01T00:00:00+01:00"'])
def test_converting_a_batch_equals_converting_each_value(texts):
    values = field_a(texts).member("a")
    for target in TYPES:
        if (fast := convert_all(values, target)) is not None:
            fast.validate(full=True)
            assert fast == pa.array([convert_one(text.encode(), target) for text in texts], arrow_type(target)), target


@given(st.lists(NUMBERS, min_size=1, max_size=4))
def test_measuring_a_batch_equals_measuring_each_number(texts):
    assert measure(field_a(texts).member("a")) == reduce(Numbers.merge, [measure_one(text.encode()) for text in texts])


@given(st.lists(OBJECTS, min_size=1, max_size=3))
def test_every_way_of_splitting_agrees_with_pythons_parser(texts):
    batch = records(*texts)
    for key in {key for text in texts for key in parse(text)} | batch.keys:
        assert [parse(bytes(text)) for text in batch.member(key).texts] == [parse(text).get(key) for text in texts]
    irregular = records(*texts, None)  # A tombstone rules out the structs.
    assert shape_of(batch) == shape_of(irregular)
    fast, plain = (convert(each, shape_of(batch).type(), ("value",)) for each in (batch, irregular))
    fast.array.validate(full=True)
    assert repr(fast.array.to_pylist()) == repr(plain.array.to_pylist()[:-1])
    assert fast.misfits == plain.misfits
