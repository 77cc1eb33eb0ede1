"""Strategies for JSON texts, and a short way to make a batch of them."""

import json

import pyarrow as pa
from hypothesis import strategies as st

from loggos.analytics.decoding.values import Records

_FINITE = st.floats(allow_nan=False, allow_infinity=False)
_LIMITS = [2**31, 2**53, 2**63, 10**15, 10**38, 86_400, 86_400_000, 719_162, 2_932_897, 62_135_596_800, 253_402_300_800_000]
INTEGERS = (st.integers() | st.sampled_from([sign * n + d for n in _LIMITS for sign in (1, -1) for d in (-1, 0, 1)])).map(str)
NUMBERS = st.one_of(
    INTEGERS,
    st.floats().map(json.dumps),
    _FINITE.map("{:.17g}".format),
    st.builds("{}.{}".format, st.integers(-999, 999) | INTEGERS, st.text("0159", min_size=1, max_size=22)),
    st.sampled_from(["-0", "-0.0", "1E2", "0e50", "1e999", "1e-999", "1e" + "9" * 30, "9" * 5000]),
)
TIMES = st.builds('"{}{}"'.format, st.dates() | st.times() | st.datetimes(), st.sampled_from(["", "Z", "+05:30", "-23:00"]))
STRINGS = st.text('a1]{,:"\\\0é\ud800', max_size=3).map(json.dumps)
SCALARS = st.sampled_from(["null", "true", "false"]) | NUMBERS | STRINGS


def _objects(members):
    pairs = st.builds("{} : {}".format, st.sampled_from(['"a"', '"A"', '"b"', '"\\u0061"']) | STRINGS, members)
    return st.lists(pairs, max_size=3).map(",\n".join).map("{{ {} }}".format)


def _containers(items):
    return _objects(items) | st.lists(items, max_size=3).map(" , ".join).map("[ {} ]".format)


OBJECTS = _objects(st.recursive(SCALARS, _containers, max_leaves=4))


def records(*texts):
    """Return a batch of texts, in which a dictionary stands for its JSON."""
    return Records(pa.array([json.dumps(text) if isinstance(text, dict) else text for text in texts], pa.binary()))


def field_a(texts):
    """Return a batch of records that have these texts in the field `a`."""
    return records(*(f'{{"a": {text}}}' for text in texts))
