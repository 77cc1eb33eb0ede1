"""The questionnaire for an application's requirements, and the parsing of its answers.

Every question has a default that suits a small application. A question is skipped if earlier answers make it irrelevant. The
command line does the terminal I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, get_args

import msgspec

from loggos.base.errors import InputError
from loggos.planner.advise.requirements import USES, Needs, Use, check

Answers = Mapping[str, str]


class Question(NamedTuple):
    """One question that `loggos plan advise` asks the user, to fill the field `key` of the application's requirements.

    Without `choices` the answer is a number or free text. `many` allows a comma-separated list. `when` decides from the earlier
    answers whether to ask.
    """

    key: str
    text: str
    default: str
    choices: tuple[str, ...] = ()
    many: bool = False
    when: Callable[[Answers], bool] = lambda answers: True


def has_several_regions(answers: Answers) -> bool:
    """Return whether the user's answers to the questionnaire so far name more than one region."""
    return "," in answers.get("regions", "")


QUESTIONS: Final = (
    Question("name", "What is the application called?", "application"),
    Question(
        "uses",
        "What does it share? " + "; ".join(f"{use}: {what}" for use, what in USES.items()),
        "locks",
        get_args(Use),
        many=True,
    ),
    Question(
        "consistency",
        "How fresh must reads be? linearizable: the last write; sequential: in order, possibly stale; eventual: no guarantee",
        "linearizable",
        ("linearizable", "sequential", "eventual"),
    ),
    Question("ordering", "Which writes must be seen in order: all, those of one key, none?", "key", ("total", "key", "none")),
    Question("access", "What is the access pattern?", "small", ("small", "append", "random", "scan")),
    Question("mode", "Is the workload online (a user waits), batch or both?", "online", ("online", "batch", "both")),
    Question("writes_per_s", "Writes per second at the peak", "100"),
    Question("reads_per_s", "Reads per second at the peak", "1000"),
    Question("item_kb", "Size of one item in KB", "1"),
    Question("data_gb", "All data in GB, before replication", "0.1"),
    Question("clients", "How many processes connect", "10"),
    Question("latency_ms", "Latency objective for writes, in ms", "50"),
    Question("availability", "Availability objective (0.999 allows 8.8 hours of downtime a year)", "0.999"),
    Question("regions", "Regions, separated by commas", "here"),
    Question("home", "Region where most writes come from (empty: the first)", "", when=has_several_regions),
    Question("zones", "Zones (rooms, racks with their own power) in each region", "1"),
    Question("survive", "The largest failure that it must survive", "node", ("nothing", "node", "zone", "region")),
)
NUMBERS: Final = ("writes_per_s", "reads_per_s", "item_kb", "data_gb", "latency_ms", "availability")
COUNTS: Final = ("clients", "zones")


def parse_answer(question: Question, answer: str) -> Any:
    """Convert the text that the user typed for a question to a number, a list or a string. Raises InputError if it is invalid."""
    text = answer.strip()
    parts = [part.strip() for part in text.split(",") if part.strip()]
    for part in parts if question.many else [text]:
        if question.choices and part not in question.choices:
            raise InputError(f"{question.key}: {part!r} is not one of {', '.join(question.choices)}")
    if question.many or question.key == "regions":
        if not parts:
            raise InputError(f"{question.key}: name at least one")
        return parts
    if question.key in COUNTS and not text.isdigit():
        raise InputError(f"{question.key}: {text!r} is not a whole number: write for example {question.default}")
    try:
        if question.key in COUNTS:
            return int(text)
        return float(text) if question.key in NUMBERS else text
    except ValueError:
        raise InputError(f"{question.key}: {text!r} is not a number: write for example {question.default}") from None


def needs_from_answers(answers: Answers) -> Needs:
    """Build an application's requirements from the user's questionnaire answers, which are keyed by field name.

    Unanswered questions get their defaults. Raises InputError if an answer is invalid.
    """
    data = {question.key: parse_answer(question, answers.get(question.key, question.default)) for question in QUESTIONS}
    try:
        return check(msgspec.convert(data, Needs), "answers")
    except msgspec.ValidationError as error:
        raise InputError(f"answers: {error}") from None
