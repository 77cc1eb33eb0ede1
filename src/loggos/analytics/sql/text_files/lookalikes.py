"""Regular expressions (RE2) for texts that look like numbers or dates, but cannot be read as such without a guess.

A column with mostly such texts and real values sorts wrongly as text, so its type is in doubt.
"""

from __future__ import annotations

from typing import Final

# Unicode's own classes, such as \pL, would take longer to compile than a small query runs.
_LETTER: Final = r"[A-Za-zµÀ-\x{1fff}\x{3000}-\x{fe00}]"
_SPACE: Final = r"[ \x{a0}\x{2009}\x{202f}]"
_SYMBOL: Final = r"[$¢-¥\x{20a0}-\x{20bf}]"  # of a currency
_DIGITS: Final = rf"(?:\d+(?:(?:[.,'\x{{2019}}]|{_SPACE})\d{{3}}|,\d\d,\d{{3}})*(?:[.,]\d*)?|[.,]\d+)(?:[eE][-+]?\d+)?"
_CURRENCY: Final = rf"(?:[A-Z]{{0,3}}{_SYMBOL}|USD|EUR|GBP|CHF|JPY|CNY|INR|CAD|AUD){_SPACE}?"
_UNIT: Final = rf"{_SPACE}?(?:{_SYMBOL}|%|°?{_LETTER}(?:{_LETTER}|[/²³.]){{0,7}})"
_MINUS: Final = r"\x{2212}\x{2013}"  # as typesetters write it
_MONTH: Final = rf"(?i:jan|feb|m[aä]r|apr|ma[yi]|jun|jul|aug|sep|o[ck]t|nov|de[cz]){_LETTER}*\.?"
_DATES: Final = (
    r"\d\d?[-/.]\d\d?[-/.]\d{4}|\d\d?/\d\d?/\d\d|\d\d[-.]\d\d[-.]\d\d|\d\d?/\d{4}|\d{4}[-/.]\d\d?[-/.]\d\d?",
    rf"\d\d?\.?[-/ ]{_LETTER}+\.?[-/, ]+\d{{4}}",
    rf"(?:\d\d?\.?[-/ ]?)?{_MONTH}[-/, ]*(?:\d\d?[a-z]{{0,2}},? )?\d\d(?:\d\d)?",
    r"\d\d?:\d\d(?::\d\d)? ?(?i:[ap]m)|(?:\d|\d{3,}):\d\d(?::\d\d)?",  # 9:30 AM, and durations such as 100:15:00
)

PADDED: Final = r"0\d+"
# Negative numbers as accountants and typesetters write them, and the wide digits of East Asian keyboards.
SIGNED: Final = rf"\({_DIGITS}\)|{_DIGITS}-|[{_MINUS}]{_DIGITS}|-?[\x{{ff0c}}-\x{{ff19}}][\x{{ff0c}}-\x{{ff19}}.]*"
_AMOUNT: Final = rf"[-{_MINUS}(<>~']?(?:{_CURRENCY})?[-{_MINUS}(]?{_DIGITS}(?:{_UNIT})?[-)]?|\+{_DIGITS}{_SPACE}?%"
LOOKALIKE: Final = rf"{SIGNED}|{_AMOUNT}|(?:(?i:mon|tue|wed|thu|fri|sat|sun)[a-z]*,? )?(?:{'|'.join(_DATES)})(?:,?[ T]\d.*)?"
# No lookalike begins like this: a letter with which no month or weekday begins, or a single letter before a digit or a dash.
NO_LOOKALIKE_START: Final = "[BCEGHIKLPQRUVXYZbceghiklpqruvxyz][a-z]|[A-Za-z][-_0-9]"
NO_VALUE: Final = r"[-\x{2013}\x{2014}.?]+|#+|#[A-Z/0]+[!?]?|Err:\d+|(?i:null|none|nan|n[/.]?a\.?|undefined|unknown|\\n)"
