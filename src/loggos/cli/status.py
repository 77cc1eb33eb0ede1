"""`loggos status`: asks each node with the four-letter word `srvr`, so it works on Loggos and on Apache ZooKeeper alike.

A node of Loggos knows where clients reach the others, and its console tells: so one address is enough to ask a whole cell.
"""

from __future__ import annotations

import http.client
import json
import socket
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from loggos.base.errors import ConfigError
from loggos.base.limits import STATUS_BYTES_MAX
from loggos.node.config import parse_address

ZOOKEEPER_PORT = 2181
NOT_SERVING = "not currently serving requests"  # so do servers of both kinds put it
FIELDS = {
    "Zookeeper version": "version",
    "Latency min/avg/max": "latency",
    "Connections": "connections",
    "Outstanding": "outstanding",
    "Zxid": "zxid",
    "Mode": "mode",
    "Node count": "znodes",
    "Writes refused": "writes_refused",
    "Data process crash loop": "crash_loop",
}


def send_four_letter_word(host: str, port: int, word: bytes, timeout_s: float) -> str:
    """The whole answer. OSError when the node cannot be reached in time."""
    with socket.create_connection((host, port), timeout=timeout_s) as connection:
        connection.sendall(word)
        pieces = []
        while piece := connection.recv(65_536):
            pieces.append(piece)
    return b"".join(pieces).decode("utf-8", "replace")


def parse_srvr(text: str) -> dict[str, Any]:
    answer: dict[str, Any] = {}
    for line in text.splitlines():
        name, colon, value = line.partition(":")
        if colon and name in FIELDS:
            answer[FIELDS[name]] = value.strip()
    return answer


def with_port(address: str) -> str:
    """ "host:port"; a host alone is at ZooKeeper's port, as for every client. ConfigError: no address."""
    try:
        parse_address(address)
        return address
    except ConfigError:
        found = f"{address}:{ZOOKEEPER_PORT}"
        try:
            parse_address(found)
        except ConfigError:
            raise ConfigError(f"the address {address!r} is not host:port: write for example 127.0.0.1:{ZOOKEEPER_PORT}") from None
        return found


def node_status(address: str, timeout_s: float) -> dict[str, Any]:
    host, port = parse_address(address)
    try:
        text = send_four_letter_word(host, port, b"srvr", timeout_s)
    except TimeoutError:
        return {"address": address, "error": f"nothing said in {timeout_s:g} s: is this its port for clients, does it hang?"}
    except OSError as error:
        return {"address": address, "error": f"{error.strerror or error}: is the node running?"}
    answer = parse_srvr(text)
    if NOT_SERVING in text:
        return {"address": address, "error": "it runs, and has no leader: its log (node.log) says which nodes are missing"}
    if "mode" not in answer:
        return {"address": address, "error": text.strip()[:200] or "an empty answer: the node serves nobody now"}
    if "crash_loop" in answer:
        answer["crash_looping"] = True
    status = console_status(address, timeout_s)
    return {"address": address, **answer, **{key: status[key] for key in ("processes", "crash_looping") if status.get(key)}}


def exit_code(answers: list[dict[str, Any]]) -> int:
    """Return 3 if no node answers, 1 if some do not or a data process is in a crash loop, and else 0."""
    if all("error" in answer for answer in answers):
        return 3
    return int(any("error" in answer or answer.get("crash_looping") for answer in answers))


def node_configuration(address: str, timeout_s: float) -> dict[str, str]:
    """Return the node's response to the four-letter word `conf`, or nothing if the node cannot be reached."""
    try:
        text = send_four_letter_word(*parse_address(address), b"conf", timeout_s)
    except OSError:
        return {}
    return dict(line.split("=", 1) for line in text.splitlines() if "=" in line)


def console_status(address: str, timeout_s: float, page: str = "/status") -> dict[str, Any]:
    """What the node's console says of it; nothing of Apache ZooKeeper, or where the console is not to be reached from here."""
    host, _ = parse_address(address)
    try:
        values = node_configuration(address, timeout_s)
        console = http.client.HTTPConnection(host, int(values["consolePort"]), timeout=timeout_s)
        console.request("GET", page)
        document = json.loads(console.getresponse().read(STATUS_BYTES_MAX))
    except (OSError, http.client.HTTPException, ValueError, KeyError):
        return {}
    return document if isinstance(document, dict) else {}


def cluster_addresses(address: str, timeout_s: float) -> list[str]:
    """The addresses of all nodes of the cell, as far as the node at this one knows them; this one alone if it does not tell."""
    document = console_status(address, timeout_s)
    try:
        known = {int(number): str(at) for number, at in document["nodes"].items() if at}
        for at in known.values():
            parse_address(at)
        return [at for _, at in sorted({**known, int(document["node"]): address}.items())]
    except (ValueError, KeyError, TypeError, AttributeError, ConfigError):
        return [address]


def cluster_status(cluster: str, timeout_s: float, only: bool = False) -> list[dict[str, Any]]:
    """Every address of `cluster` ("host:port,…"), at once, in order; of a single one the whole cell, unless it is `only` that.
    ConfigError: not addresses."""
    addresses = [part.strip() for part in cluster.split(",") if part.strip()]
    if not addresses:
        raise ConfigError("--cluster names no address: write for example 127.0.0.1:2181")
    addresses = [with_port(address) for address in addresses]
    if len(addresses) == 1 and not only:
        addresses = cluster_addresses(addresses[0], timeout_s)
    with ThreadPoolExecutor(max_workers=len(addresses)) as pool:
        return list(pool.map(lambda address: node_status(address, timeout_s), addresses))
