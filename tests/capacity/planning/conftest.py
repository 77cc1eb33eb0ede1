"""The plans that need real nodes use the fleet's cluster."""

from tests.fleet.conftest import fleet

__all__ = ["fleet"]
