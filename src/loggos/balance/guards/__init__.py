"""Guards decide whether a request may be sent, retried or hedged. They do no I/O, and times are monotonic seconds.

retry_budget.py   limits retries to a fraction of the requests
breaker.py        the circuit breaker
hedging.py        when to send a second copy of a slow request
concurrency.py    adaptive limits on the requests in flight
deadline.py       deadlines and their propagation
"""

from loggos.balance.guards.breaker import Breaker
from loggos.balance.guards.concurrency import AimdLimit, GradientLimit
from loggos.balance.guards.hedging import Hedging
from loggos.balance.guards.retry_budget import RetryBudget

__all__ = ["AimdLimit", "Breaker", "GradientLimit", "Hedging", "RetryBudget"]
