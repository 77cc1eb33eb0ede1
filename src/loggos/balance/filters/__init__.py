"""Filters decide which endpoints are eligible, and with which weight. They do no I/O and can be chained.

filter.py       the `Filter` interface, and `FilterChain`
health.py       health as set by the owner, and the panic threshold
outliers.py     outlier ejection: excludes endpoints that fail more than the others
breakers.py     a circuit breaker for each endpoint
slow_start.py   lowers the weight of new endpoints
zone.py         zone-aware routing
"""

from loggos.balance.filters.breakers import Breakers
from loggos.balance.filters.outliers import OutlierEjection
from loggos.balance.filters.slow_start import SlowStart
from loggos.balance.filters.zone import ZoneAware

__all__ = ["Breakers", "OutlierEjection", "SlowStart", "ZoneAware"]
