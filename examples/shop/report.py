"""The nightly job: prints the sales of the last 24 hours."""

from collections import Counter
from datetime import UTC, datetime, timedelta

from shop import ORDERS, Order

import loggos

end = datetime.now(UTC)
cents = Counter()
with loggos.connect() as cluster:
    for record in cluster.topic(ORDERS, Order).read(timeout=2):
        if end - timedelta(days=1) <= record.at < end:
            cents[record.value.product] += record.value.cents

for product, total in cents.most_common():
    print(f"{product:8} {total / 100:10.2f}")
print(f"{'total':8} {cents.total() / 100:10.2f}")
