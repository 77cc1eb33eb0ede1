"""Sends requests to the proxies on the hosts that its arguments name, until its input ends. Then prints the outcomes as JSON."""

import json
import select
import signal
import sys
from collections import Counter
from contextlib import closing
from http.client import HTTPConnection, HTTPException

LIFETIME_S = 1_800


def main(hosts):
    signal.alarm(LIFETIME_S)
    outcomes = Counter()
    while not select.select([sys.stdin], [], [], 0.02)[0]:
        for host in hosts:
            with closing(HTTPConnection(host, 8000, timeout=60)) as connection:
                try:
                    connection.request("POST", "/", b"x", {"Host": "echo.localhost"})  # a proxy may not repeat a POST
                    response = connection.getresponse()
                    outcomes[f"{response.status} {response.read().decode()}"] += 1
                except (OSError, HTTPException) as error:
                    outcomes[repr(error)] += 1
    print(json.dumps(outcomes))


if __name__ == "__main__":
    main(sys.argv[1:])
