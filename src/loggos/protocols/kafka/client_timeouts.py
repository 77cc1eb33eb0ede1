"""The timeouts with which librdkafka leaves a broker that hangs."""

from typing import Final

# With the defaults (60 s and 30 s) a client waits for a hung leader or follower long after another broker could serve it.
LIBRDKAFKA_TIMEOUTS: Final = {"socket.timeout.ms": 10_000, "socket.connection.setup.timeout.ms": 10_000}
