"""Makes text that users have stored or typed safe to print on a terminal."""

from __future__ import annotations


def escape_controls(text: str) -> str:
    """Escape unprintable characters other than newlines and tabs, so that a record or a name cannot control the terminal."""
    if text.isprintable():
        return text
    return "".join([letter if letter.isprintable() or letter in "\n\t" else repr(letter)[1:-1] for letter in text])
