"""Converts between "host:port" and its two parts. An IPv6 host is written in brackets."""

from __future__ import annotations


def split_address(address: str) -> tuple[str, int]:
    """Return the host, without brackets, and the port of "host:port". Raises ValueError if the port is not a number."""
    host, _, port = address.rpartition(":")
    return host.strip("[]"), int(port)


def join_address(host: str, port: int) -> str:
    """Return "host:port", with an IPv6 host in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
