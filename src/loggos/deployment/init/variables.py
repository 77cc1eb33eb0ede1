"""Finds the environment variables that a project's code reads, and the examples that it gives for them."""

from __future__ import annotations

import ast
import io
import re
import warnings
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

from dotenv.parser import parse_stream

from loggos.deployment.init.project import Project
from loggos.fleet.rules.secret_variables import is_variable

FOR_DEVELOPERS: Final = re.compile(
    r"^(?!.*\b(auth|storages?|backends|providers)/)"  # where "local" is one of several kinds
    r"(.*/)?(dev(elop(ment)?)?|local|test(ing)?|ci|staging)(_?settings|_base)?\.py$|[._](example|sample)\.py$"
)
EXAMPLE_FILES: Final = tuple(
    name for word in ("example", "sample", "template", "dist") for name in (f".env?{word}", f"env.{word}", f"{word}.env")
)
COMPOSE_FILES: Final = ("compose.y*ml", "docker-compose.y*ml")
_NAME: Final = r"([A-Z][A-Z0-9_]+)"
# os.environ, django-environ, environs, python-decouple, Starlette, and a project's own functions such as env_bool
_PYTHON_READER: Final = re.compile(r"(\w+\.)*\w*env\w*(\.\w+)?|(decouple\.)?config(\.\w+)?", re.IGNORECASE)
_RAISING_READER: Final = re.compile(r"env(\.(?!get)\w+)?|(decouple\.)?config")
_FALLBACK: Final = r"""(?:["']\]?!? *(?:\|\||\?\?|,)|!? *(?:\|\||\?\?))\s*(?:["'`]([^"'`\n]*)|(?=\S))"""
_SCHEMA: Final = r"(?:(?:z|Joi)\b|(?:str|num|bool|port|host|url)\()"  # Zod, Joi and envalid
_NODE_READER: Final = r"\b[eE]nv\w*(?:\.get\(|\.|\[|\()|[a-z]Env\w*\(|[cC]onfig\w*\.get\w*(?:<\w+>)?\("
_PATTERNS: Final = {
    "python": rf"""(?:env\w*(?:\.\w+)?[(\[]|(?<!\.)config(?:\.\w+)?[(\[])\s*["']{_NAME}(?=["'])""",
    "node": rf"""(?:{_NODE_READER}|^\s+(?=\w+: *{_SCHEMA}))["']?{_NAME}\b""",
    "go": rf"""(?:(?:[eE]nv|viper\.)\w*(?:\.\w+)?\(|(?:env|envconfig|mapstructure):|^\s*(?="\w+":))"{_NAME}(?=[",])""",
}


class Variable(NamedTuple):
    """A variable that the module `path` reads. `default` is None if there is none, and "" if it is not a literal."""

    name: str
    path: str
    is_required: bool = False  # The code fails without it.
    default: str | None = None
    prefix: str = ""  # with which the project, or a class of settings, begins its names
    is_json: bool = False

    @property
    def purpose(self) -> str:
        """The name without its prefix, in upper case, and with one underscore after the name of a group."""
        return self.name.upper().removeprefix(self.prefix.upper()).replace("__", "_")


def read_variables(project: Project) -> dict[str, Variable]:
    """Return the variables by name. One is required if any place requires it."""
    found: list[Variable] = []
    with suppress(RecursionError):  # The patterns below still find the names.
        found += _python_variables(project) if project.language == "python" else ()
    for path, match in project.search(f"{_PATTERNS[project.language]}({_FALLBACK})?"):  # also for a later Python's syntax
        line = match.string[match.start() : match.end() + 200].partition("\n")[0]
        is_demanded = re.search(r"\brequired\b|OrThrow|: *z\.", line) and not re.search(r"(?i)default|optional|false", line)
        is_required = project.language != "python" and bool(is_demanded)
        whole = match.string[match.string.rfind("\n", 0, match.start()) + 1 : match.start()][-200:] + line
        stated = re.search(r"""(?i)default: *["']([^"']+)""", whole)  # as in Go's tags
        default = stated[1] if stated else (match[3] or "") if match[2] else None
        found.append(Variable(match[1], path, is_required, default))
    for path, match in project.search(r"\{([^{}]{1,2000})\} *= *process\.env\b|import \{([^{}]+)\} from .\$env/static"):
        found += [Variable(name, path, bool(match[2])) for name in re.findall(rf"(?<!: )\b{_NAME}\b", match[1] or match[2])]
    variables: dict[str, Variable] = {}
    for each in found:
        known = variables.get(each.name)
        if not FOR_DEVELOPERS.search(each.path) and (known is None or each.is_required > known.is_required):
            prefix = each.prefix or next((own for own in project.prefixes if each.name.startswith(own)), "")
            variables[each.name] = each._replace(prefix=prefix)
    return variables


def read_examples(project: Project, *patterns: str) -> dict[str, str]:
    """Return the variables of .env files, without the lines that are wrong."""
    bindings = parse_stream(io.StringIO(project.texts(*patterns)))
    return {each.key: each.value or "" for each in bindings if each.key and is_variable(each.key)}


def declared_variables(project: Project, root: Project) -> dict[str, Variable]:
    """Return the names that the code has as a string, if Compose or an example sets them, or in settings for development."""
    texts = "\n".join(each.texts(".env", *EXAMPLE_FILES, *COMPOSE_FILES) for each in (root, project))
    names = set(re.findall(rf"(?m)^[ \t#-]*{_NAME}[=:]", texts))
    quoted = project.search(rf"""["'`]{_NAME}["'`]""")
    return {
        found[1]: Variable(found[1], path)
        for path, found in quoted
        # A URL that only those read would suggest that production does not use its SQLite.
        if (not found[1].endswith(("URL", "URI")) if FOR_DEVELOPERS.search(path) else found[1] in names)
    }


def _python_variables(project: Project) -> Iterator[Variable]:
    trees = {}
    for path, text in project.modules.items():
        if re.search(r"(?i)env|config|settings", text) and not FOR_DEVELOPERS.search(path):
            with warnings.catch_warnings(action="ignore"):
                try:
                    trees[path] = ast.parse(text)
                except (SyntaxError, ValueError, RecursionError, MemoryError):
                    continue
    yield from _settings_fields(trees)
    calls = [node for tree in trees.values() for node in ast.walk(tree) if isinstance(node, ast.Call)]
    schemes = [each for call in calls if _dotted(call.func).endswith("Env") for each in call.keywords]
    defaults = {
        each.arg: _literal(each.value.elts[-1]) for each in schemes if isinstance(each.value, ast.Tuple) and each.value.elts
    }
    for path, tree in trees.items():
        has_library = not re.search(r"(?m)^def (env|config)\(", project.modules[path])
        for node, is_certain in _walk(tree, is_certain=not re.search(r"(^|/)(scripts|commands)/", path)):
            if variable := _read_at(node, path, has_library):
                default = defaults.get(variable.name, variable.default)
                is_required = (variable.is_required and is_certain) or _is_demanded(node)
                yield variable._replace(is_required=is_required and default is None, default=default)


def _is_demanded(node: ast.AST) -> bool:
    keywords = node.keywords if isinstance(node, ast.Call) else []
    return any(each.arg in ("required", "mandatory") and _literal(each.value) == "True" for each in keywords)


def _walk(tree: ast.AST, *, is_certain: bool) -> Iterator[tuple[ast.AST, bool]]:
    """Yield each node, and whether an import of the module always evaluates it."""
    pending = [(tree, is_certain)]
    while pending:
        node, is_certain = pending.pop()
        yield node, is_certain
        is_branch = isinstance(
            node, ast.If | ast.IfExp | ast.Try | ast.BoolOp | ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda
        )
        for child in reversed(list(ast.iter_child_nodes(node))):
            pending.append((child, is_certain and (not is_branch or child is getattr(node, "test", None))))


def _read_at(node: ast.AST, path: str, has_library: bool) -> Variable | None:
    if isinstance(node, ast.Subscript) and _dotted(node.value).endswith("environ") and isinstance(node.ctx, ast.Load):
        return Variable(_literal(node.slice), path, is_required=True) if is_variable(_literal(node.slice)) else None
    if not isinstance(node, ast.Call) or not _PYTHON_READER.fullmatch(reader := _dotted(node.func)):
        return None
    name = _literal(node.args[0]) if node.args else ""
    given = [*node.args[1:2], *(each.value for each in node.keywords if each.arg == "default")]
    default = next((_literal(each) for each in given if _dotted(each) not in ("bool", "int", "str", "list")), None)
    is_required = has_library and _RAISING_READER.fullmatch(reader) is not None
    is_read = re.fullmatch(_NAME, name) and not reader.startswith("config.get")
    return Variable(name, path, is_required, default) if is_read else None


def _settings_fields(trees: dict[str, ast.Module]) -> Iterator[Variable]:
    """Yield the fields of pydantic's BaseSettings and of its subclasses."""
    pending = [(path, node) for path, tree in trees.items() for node in tree.body if isinstance(node, ast.ClassDef)]
    classes = {node.name: node for _, node in pending}
    options: dict[str, dict[str, str]] = {"BaseSettings": {}}
    while ready := [(path, node) for path, node in pending if any(_base(each) in options for each in node.bases)]:
        for path, node in ready:
            pending.remove((path, node))
            own = re.findall(r"""\b(env_prefix|env_nested_delimiter|case_sensitive)'? *[=:] *'?(\w*)""", ast.unparse(node))
            inherited = {key: value for each in node.bases for key, value in options.get(_base(each), {}).items()}
            options[node.name] = inherited | dict(own)
            if not re.match("Test|Dev|Local", node.name):
                yield from (each for each in _fields(node, path, options[node.name], classes) if is_variable(each.name))


def _fields(model: ast.ClassDef, path: str, options: dict[str, str], classes: dict[str, ast.ClassDef]) -> Iterator[Variable]:
    """Yield the variables of a class. A field whose type is one of the project's `classes` may stand for that one's."""
    others = {name: each for name, each in classes.items() if each is not model}
    for node in model.body:
        if not isinstance(node, ast.AnnAssign) or not (variable := _field(node, path, options)):
            continue
        inner = others.get(re.sub(r"^Optional\[|\]$| \| None$|'", "", ast.unparse(node.annotation)))
        delimiter = options.get("env_nested_delimiter")
        nested = options | {"env_prefix": f"{variable.name}{delimiter}"}
        parts = list(_fields(inner, path, nested, others)) if inner and delimiter else []
        for each in parts or [variable]:
            yield each._replace(is_required=each.is_required and variable.is_required, prefix=variable.prefix)


def _field(node: ast.AnnAssign, path: str, options: dict[str, str]) -> Variable | None:
    name, annotation, value = _dotted(node.target), ast.unparse(node.annotation), node.value
    if name.startswith(("_", "model_config")) or "ClassVar" in annotation or isinstance(value, ast.JoinedStr):
        return None
    calls = [each for each in ast.walk(node) if isinstance(each, ast.Call) and _base(each.func) == "Field"]
    keywords = {each.arg: each.value for call in calls for each in call.keywords}
    if value is None or value in calls:
        given = [*(each for call in calls for each in call.args), *map(keywords.get, ("default", "default_factory"))]
        value = next((each for each in given if each and getattr(each, "value", None) is not ...), None)
    aliases = [each for key in ("validation_alias", "alias", "env") if key in keywords for each in ast.walk(keywords[key])]
    alias = next(filter(None, map(_literal, aliases)), "")
    prefix = "" if alias else options.get("env_prefix", "")
    name = alias or prefix + name
    is_json = re.search(r"(?i)\b(list|set|tuple)\b", annotation) is not None and "NoDecode" not in annotation
    default = None if value is None else _literal(value)
    is_required = value is None and not re.search(r"\bOptional\b|\bNone\b|Settings$|Config$", annotation)
    return Variable(
        name if options.get("case_sensitive") == "True" else name.upper(), path, is_required, default, prefix, is_json
    )


def _dotted(node: ast.AST) -> str:
    if isinstance(node, ast.Attribute):
        return f"{node.value.id if isinstance(node.value, ast.Name) else _dotted(node.value) or '?'}.{node.attr}"
    return node.id if isinstance(node, ast.Name) else ""


def _base(node: ast.AST) -> str:
    return _dotted(node).rpartition(".")[2]


def _literal(node: ast.AST) -> str:
    return str(node.value) if isinstance(node, ast.Constant) and node.value is not None else ""
