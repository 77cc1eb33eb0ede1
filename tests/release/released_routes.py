"""Prints the routes of the Loggos on the import path as JSON: for each, its right and the defaults of its arguments.

From 0.24.0 on, a release declares each as an `Endpoint`. Earlier releases have `Route(...)` entries. Those of an agent exist only
in running components, so it finds the entries in the source, and evaluates their names in their modules.
"""

import ast
import json
import re
from importlib import import_module
from pathlib import Path

import msgspec

import loggos

REQUIRED = "required"


def defaults_of(arguments):
    """Return the default of each field as JSON text, or REQUIRED."""
    defaults = {}
    for field in msgspec.structs.fields(arguments):
        default = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        defaults[field.encode_name] = REQUIRED if field.required else msgspec.json.encode(default).decode()
    return defaults


def endpoints_in(package):
    """Return the endpoints that a package declares."""
    from loggos.protocols.api.endpoint import Endpoint

    endpoints = []
    for path in package.rglob("*.py"):
        text = path.read_text("utf-8")
        if "loggos.protocols.api.endpoint import" in text and "Endpoint(" in text:
            module = import_module(".".join(path.relative_to(package.parent).with_suffix("").parts))
            endpoints += [value for value in vars(module).values() if isinstance(value, Endpoint) and value not in endpoints]
    return endpoints


def routes_in(path, root):
    module = import_module(".".join(path.relative_to(root).with_suffix("").parts))
    for table in ast.walk(ast.parse(path.read_bytes())):
        for key, value in zip(table.keys, table.values, strict=True) if isinstance(table, ast.Dict) else ():
            if isinstance(value, ast.Call) and ast.unparse(value.func) == "Route":
                name, right, arguments = (eval(ast.unparse(each), vars(module)) for each in (key, *value.args[:2]))
                yield name, {"right": right.name, "defaults": defaults_of(arguments)}


if __name__ == "__main__":
    package = Path(loggos.__file__).parent
    if (package / "protocols/api/endpoint.py").exists():
        routes = {
            each.name: {"right": each.right.name, "defaults": defaults_of(each.arguments)} for each in endpoints_in(package)
        }
    else:
        paths = [path for path in package.rglob("*.py") if re.search(r"Route\((Fleet)?Right\.", path.read_text("utf-8"))]
        routes = dict(route for path in paths for route in routes_in(path, package.parent))
    print(json.dumps(routes))
