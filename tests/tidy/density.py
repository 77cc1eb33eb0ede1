"""The tidy rules against packed code: each finds a construct at which a reader has to stop, and says what to write instead."""

from __future__ import annotations

import ast
from collections.abc import Iterator

from tests.tidy.rules import Source

CONDITION_PREFIXES = ("is_", "has_", "was_", "are_", "may_", "can_", "needs_", "wants_", "uses_")


def packed_code(file: Source) -> Iterator[str]:
    """Apply all rules of this module."""
    yield from repetitions_by_condition(file)
    yield from nested_conditionals(file)
    yield from buried_walruses(file)


def repetitions_by_condition(file: Source) -> Iterator[str]:
    """Find a string, list or tuple that is multiplied by a condition, as in `" and more" * bool(rest)`."""
    for node in file.nodes:
        if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Mult):
            sides = (node.left, node.right)
            if any(map(is_sequence, sides)) and any(map(is_condition, sides)):
                yield f"{file.path}:{node.lineno}: multiplies a sequence by a condition; write an `if`"


def is_sequence(node: ast.expr) -> bool:
    if isinstance(node, ast.Constant):
        return isinstance(node.value, str | bytes)
    return isinstance(node, ast.JoinedStr | ast.List | ast.Tuple)


def is_condition(node: ast.expr) -> bool:
    """Return whether the form or the name of an expression shows that it is true or false."""
    match node:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()):
            return True
        case ast.BoolOp(values=values):
            return any(map(is_condition, values))
        case ast.Call(func=ast.Name(id="bool" | "any" | "all" | "isinstance")):
            return True
        case ast.Call(func=called):
            return is_condition(called)
        case ast.Name(id=name) | ast.Attribute(attr=name):
            return name.lstrip("_").startswith(CONDITION_PREFIXES) or name in ("startswith", "endswith")
    return False


def nested_conditionals(file: Source) -> Iterator[str]:
    """Find a conditional expression anywhere inside another."""
    for node in file.nodes:
        if isinstance(node, ast.IfExp) and sum(isinstance(part, ast.IfExp) for part in ast.walk(node)) > 1:
            yield f"{file.path}:{node.lineno}: nests conditional expressions; write `if` and `elif`, or name the inner one"


def buried_walruses(file: Source) -> Iterator[str]:
    """Find an assignment expression that does not open the condition of an `if`, a `while` or a comprehension."""
    conditions: list[ast.expr] = []
    for node in file.nodes:
        if isinstance(node, ast.If | ast.While):
            conditions.append(node.test)
        elif isinstance(node, ast.comprehension):
            conditions += node.ifs
    tested = {tested_value(condition) for condition in conditions}
    for node in file.nodes:
        if isinstance(node, ast.NamedExpr) and node not in tested:
            yield f"{file.path}:{node.lineno}: assigns {node.target.id} inside an expression; give it a statement"


def tested_value(condition: ast.expr) -> ast.expr:
    """Return `value` for the conditions `value`, `not value`, and `value` compared with something."""
    match condition:
        case ast.UnaryOp(op=ast.Not(), operand=value) | ast.Compare(left=value):
            return value
    return condition
