"""Who may be chosen now, and with which weight. Pure and composable: end points and a time in, end points out.

filter.py       the seam, and `FilterChain`
health.py       marks of the owner; `PanicThreshold`: with too few healthy end points, health is ignored
outliers.py     end points that fail more than others are left out for a while
breakers.py     a circuit breaker for each end point
slow_start.py   end points that are new get little at first
zone.py         the local zone first, the rest by capacity
"""

from loggos.balance.filters.breakers import Breakers
from loggos.balance.filters.outliers import OutlierEjection
from loggos.balance.filters.slow_start import SlowStart
from loggos.balance.filters.zone import ZoneAware

__all__ = ["Breakers", "OutlierEjection", "SlowStart", "ZoneAware"]
