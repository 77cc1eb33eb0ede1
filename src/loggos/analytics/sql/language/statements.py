"""Splits SQL text into statements, and finds the names of the cluster's tables in them.

DuckDB cannot do this for us. Its `get_table_names` fails on parameters and on `JOIN … USING`, its names ignore case where topics'
do not, and it reads `topics.page-views` as a subtraction. Nothing here is a security check: that is left to DuckDB's parser.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, NamedTuple

SCHEMAS: Final = ("topics", "latest", "tables", "system")

# What `traits_of` adds to a statement's words.
MATCHES_NAMES: Final = "(matches names)"  # A column may matter because of its name or position, although it is not named.
ONLY_DESCRIBES: Final = "(only describes)"
VALUE_AS_JSON: Final = "(value as json)"
ROUNDS_NUMBERS: Final = "(rounds numbers)"
DIVIDES_INTEGERS: Final = "(divides integers)"
KEY_IS_READ: Final = "(key is read)"  # The statement uses a table's `_key` in any way but to group or count rows.
_TRAITS: Final = {
    KEY_IS_READ: r"(?<! by)(?<! distinct)(?<! count \() _key (?!is )",
    DIVIDES_INTEGERS: r" (?:/ /|(?:divide|median|quantile_cont) \() ",
    MATCHES_NAMES: r" (?:columns \(|query \(|natural|#|describe|summarize|show|typeof|\* (?:not|i?like|glob|similar|exclude|~)) ",
    ONLY_DESCRIBES: r"^ (?:describe|desc) ",
    VALUE_AS_JSON: r" -> | (?:json|from_json|json_(?!object |array |group)\w+) \( (?:\S+ \. )?value "
    r"| value (?:\. \S+ (?!\()|\[ ]|: : json|as json)",
    ROUNDS_NUMBERS: r" -> (?!>)| value [.[]| (?:json|from_json|json_(?:extract|extract_path|value|transform|each|tree)) \(",
}
_ANY_CASE: Final = re.IGNORECASE | re.DOTALL
_STEP: Final = r"\s*(?:'\w+'|\d+\b)\s*"
_ARROW_CHAIN: Final = re.compile(rf"(?:->{_STEP})+->>{_STEP}(?=$|[\w,)=<>!])")
TOKEN: Final = re.compile(
    r"""
      (?P<space>\s+|--[^\r\n]*|/\*.*?\*/)
    | (?P<string>[eE]'(?:[^'\\]|\\.|'')*+'|'(?:[^']|'')*+'|\$(?P<tag>(?:[^\W\d]\w*)?)\$.*?\$(?P=tag)\$)
    | (?P<quoted>"(?:[^"]|"")*+")
    | (?P<unclosed>(?:['"]|/\*|\$(?:[^\W\d]\w*)?\$).*)
    | (?P<word>(?!\$)(?:[\w$]|[^\x00-\x7f\s\u200b\u2060\ufeff])+)  # DuckDB's names may have $, ° or a vowel sign.
    | (?P<symbol>->|.)
    """,
    re.VERBOSE | re.DOTALL,
)
_SCHEMA: Final = rf'("?)(?P<schema>{"|".join(SCHEMAS)})\1\s*\.\s*'
_QUOTED: Final = r'"(?P<quoted>(?:[^"]|"")+)"'
_TABLE: Final = re.compile(rf"{_SCHEMA}(?:{_QUOTED}|(?P<bare>\w+(?:[.-]\w+)*))", re.IGNORECASE)
_COLUMN_PREFIX: Final = re.compile(rf"{_SCHEMA}(?:{_QUOTED}|(?P<bare>\w+))(?=\.)", re.IGNORECASE)  # of `topics.orders.item`
_BEFORE_TABLE: Final = {"join", "describe", "desc", "summarize", "show", "table", "copy", "pivot", "unpivot", "using"}
_AFTER_FROM_CLAUSE: Final = {"select", "where", "group", "having", "window", "qualify", "order", "limit", "returning", "values"}
_FUNCTIONS_WITH_FROM: Final = {"extract", "trim", "substring", "overlay"}
_BEFORE_OPERAND: Final = {
    *"([,=<>+-*/%|:",
    *("select", "distinct", "by", "where", "having", "qualify", "on", "and", "or", "not", "between"),
    *("case", "when", "then", "else", "exclude"),
}


class TableName(NamedTuple):
    """A table of the cluster. `schema` is one of SCHEMAS, and the case of `name` matters."""

    schema: str
    name: str

    def __str__(self) -> str:
        is_plain = re.fullmatch(r"[A-Za-z_]\w*", self.name)
        return f"{self.schema}.{self.name if is_plain else quote_name(self.name)}"


@dataclass(slots=True)
class _Level:
    """The state of the search for tables inside one pair of brackets."""

    function: str = ""  # the word before the opening bracket
    is_in_from_clause: bool = False


def quote_name(name: str) -> str:
    """Return `name` as an SQL identifier."""
    return '"' + name.replace('"', '""') + '"'


def quote_text(text: str) -> str:
    """Return `text` as an SQL string literal."""
    return "'" + text.replace("'", "''") + "'"


def literal(value: object) -> str:
    """Return an argument of a table function as SQL."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{literal(name)}: {literal(each)}" for name, each in value.items()) + "}"
    if isinstance(value, list):
        return f"[{', '.join(map(literal, value))}]"
    if value is None:
        return "NULL"
    return str(value) if isinstance(value, int) else quote_text(str(value))


def call_sql(function: str, paths: list[str], options: Mapping[str, object]) -> str:
    """Return the call of a table function that reads files."""
    named = [f"{quote_name(name)} = {literal(value)}" for name, value in options.items()]
    return f"{function}({', '.join([literal(paths), *named])})"


def select_sql(columns: Mapping[str, str], rows: str) -> str:
    """Return a query for the expressions `columns`, by their names, of the table expression `rows`."""
    return f"SELECT {', '.join(f'{expression} AS {quote_name(name)}' for name, expression in columns.items())} FROM {rows}"


def _tokens(text: str) -> Iterator[re.Match[str]]:
    return (token for token in TOKEN.finditer(text) if token.lastgroup != "space")


def words_of(statement: str) -> list[str]:
    """Return the statement's keywords, names and symbols in lower case, without its strings and comments."""
    return [_word_of(token[0]) for token in _tokens(statement) if token.lastgroup in ("word", "quoted", "symbol")]


def _word_of(text: str) -> str:
    return (text[1:-1].replace('""', '"') if text.startswith('"') else text).lower()


def members_in(statement: str) -> set[str]:
    """Return the names of the members that the statement takes, as in `a.Name` and `a['Name']`, in their own case."""
    tokens = (token for previous, token in pairwise(_tokens(statement)) if previous[0] in (".", "["))
    return {text_of(token) if token.lastgroup == "string" else token[0].strip('"') for token in tokens}


def traits_of(words: list[str]) -> list[str]:
    """Return the marks, such as VALUE_AS_JSON, for what the order of a statement's words shows."""
    return [trait for trait, pattern in _TRAITS.items() if re.search(pattern, f" {' '.join(words)} ")]


def without_explain(statement: str) -> str:
    """Return the statement that an EXPLAIN is about, or else the statement itself."""
    found = re.match(r"explain\b\s*(?:analy[sz]e\b|\(\s*(?:analy[sz]e|format)\b[^)]*\))?(.*)", on_one_line(statement), _ANY_CASE)
    return found[1] if found else statement


def query_in(statement: str) -> str | None:
    """Return the query whose rows a COPY, a CREATE TABLE or an INSERT writes, if it has one of the usual forms."""
    text = on_one_line(statement)
    name = r'(?:[\w.]|"[^"]*")+'
    target = rf"{name}(?:\s*\([^()]*\))?"
    create = rf"create\s[\w\s]*?\btable\s+(?:if not exists\s+)?{target}\s+as\b"
    insert = rf"insert\s+into\s+{target}\s+(?:by name\s+)?(?=select\b|from\b)"
    if found := re.match(rf"(?:{create}|{insert})(.*)", text, _ANY_CASE):
        return found[1]
    if found := re.match(rf"copy\s+({name})\s+to\b", text, _ANY_CASE):
        return f"FROM {found[1]}"
    if found := re.match(r"copy\s*\(", text, _ANY_CASE):
        depth = 0
        for token in _tokens(text):
            depth += (token[0] == "(") - (token[0] == ")")
            if token[0] == ")" and not depth:
                return text[found.end() : token.start()]
    return None


def names_in_strings(statement: str) -> list[str]:
    """Return what may be the name of a view in each of the statement's strings, as in `query_table('main.sales')`."""
    texts = [text_of(token).lower() for token in _tokens(statement) if token.lastgroup == "string"]
    return [name for text in texts for name in (text, text.rpartition(".")[2], *re.findall(_QUOTED, text))]


def text_of(string: re.Match[str]) -> str:
    """Return a string token without its quotes. Escapes with a backslash stay as they are."""
    if string["tag"] is None:
        return string[0].lstrip("eE")[1:-1].replace("''", "'")
    quote = f"${string['tag']}$"
    return string[0].removeprefix(quote).removesuffix(quote)


def is_complete(text: str) -> bool:
    """Return whether `text` has no unfinished statement: it is empty, or ends with a semicolon outside strings and comments."""
    return all(token[0] == ";" for token in list(_tokens(text))[-1:])


def on_one_line(text: str) -> str:
    """Return `text` with a space in place of each comment, and of each line break outside strings."""
    return TOKEN.sub(lambda token: " " if token.lastgroup == "space" else token[0], text).strip()


def split_statements(text: str) -> list[str]:
    """Return the statements of `text`. Each is preceded by empty lines, so that its line numbers are those in `text`."""
    statements = []
    start = None
    end = 0
    for token in [*_tokens(text), None]:
        if token is not None and token[0] != ";":
            start = token.start() if start is None else start
            end = token.end()
        elif start is not None:
            statements.append("\n" * text.count("\n", 0, start) + text[start:end])
            start = None
    return statements


def rewrite(statement: str, view_of: Callable[[TableName], str]) -> tuple[str, list[TableName]]:
    """Return the statement as DuckDB needs it, and the cluster's tables that it names.

    Each table is replaced by `view_of(table)`. The reserved word `offset` is quoted where it can only mean the column.
    A chain such as `->'a'->>'b'` becomes one path, because `->` would round numbers (digits.py).
    """
    pieces: list[str] = []
    tokens = list(tokens_in_context(statement))
    matches = (_TABLE.match(statement, token.start()) for token, _, may_be_table in tokens if may_be_table)
    tables = dict.fromkeys(_table_name(found) for found in matches if found)
    copied = 0
    for token, previous, may_be_table in tokens:
        found = (_TABLE if may_be_table else _COLUMN_PREFIX).match(statement, token.start())
        if found and previous != "." and _table_name(found) in tables:
            pieces += [statement[copied : token.start()], view_of(_table_name(found))]
            copied = found.end()
        elif token[0].lower() == "offset" and previous in _BEFORE_OPERAND:
            pieces += [statement[copied : token.start()], '"offset"']
            copied = token.end()
        elif token.start() < copied:
            continue
        elif chain := _ARROW_CHAIN.match(statement, token.start()):
            steps = re.findall(r"'(\w+)'|(\d+)", chain[0])
            path = "".join(f".{key}" if key else f"[{index}]" for key, index in steps)
            pieces += [statement[copied : token.start()], f"->>'${path}'"]
            copied = token.start() + len(chain[0].rstrip())
    return "".join([*pieces, statement[copied:]]), list(tables)


def _table_name(found: re.Match[str]) -> TableName:
    return TableName(found["schema"].lower(), found["bare"] or found["quoted"].replace('""', '"'))


def tokens_in_context(statement: str) -> Iterator[tuple[re.Match[str], str, bool]]:
    """Yield each token, the text of the one before it, and whether a table can start there.

    Elsewhere `topics.partitions` is a column, as in `SELECT topics.partitions FROM system.topics`.
    """
    levels = [_Level()]
    previous = ""
    may_be_table = False
    table_end = 0
    for token in _tokens(statement):
        if token.start() < table_end:  # The words in `topics.new-order` are no keywords.
            continue
        yield token, previous, may_be_table
        table = _TABLE.match(statement, token.start()) if may_be_table else None
        if table:
            table_end = table.end()
        word = "" if previous == "." else token[0].lower()
        level = levels[-1]
        if word in ("(", "[", "{"):
            levels.append(_Level(previous))
        elif word == "from":
            may_be_table = previous != "distinct" and level.function not in _FUNCTIONS_WITH_FROM
            level.is_in_from_clause |= may_be_table
        else:
            may_be_table = word in _BEFORE_TABLE or (word == "," and level.is_in_from_clause)
            level.is_in_from_clause &= word not in _AFTER_FROM_CLAUSE
        if word in (")", "]", "}") and len(levels) > 1:
            levels.pop()
        is_all_columns = word == "*" and previous in ("select", "distinct", ",")
        previous = "" if is_all_columns else word
