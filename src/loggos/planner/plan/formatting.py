"""Number formatting for plans, advice and reports."""

from __future__ import annotations

from math import isinf, isnan


def format_number(value: float, unit: str = "") -> str:
    """Format a number with four significant digits, or from 1,000 on as a whole number with thousands separators."""
    if isnan(value):
        return "not known"
    if isinf(value):
        return "∞"
    digits = f"{value:,.0f}" if abs(value) >= 1000 else f"{value:,.4g}"
    return f"{digits} {unit}".rstrip()
