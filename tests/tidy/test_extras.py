"""Every import of an optional library leads to the message of `base/extras.py` if the library is missing."""

import ast
import re
import sys
import tomllib
from functools import cache
from importlib.metadata import packages_distributions, requires

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from loggos.base.extras import EXTRAS
from loggos.databases.postgres.environment import REQUIREMENTS
from tests.tidy import rules
from tests.tidy.test_tidy import ROOT, files_in, report, source_modules

pytestmark = pytest.mark.slow

PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
OPTIONAL = {module for modules in EXTRAS.values() for module in modules}
UNDECLARED = {"pytest", "mrjob", "pyspark"}  # only tests and benchmarks' peers import these
COMMANDS = ("loggos.cli.", "loggos.bench.", "loggos.tour.")  # `cli.main` names the extra of an import that fails in these
GUARD = re.compile(r"\w_extra\(|are_installed\(|failed_import\(")
GUARDED_ELSEWHERE = {  # by module, or by module and function
    "loggos.analytics.decoding.formats.records": "its caller passes Arrow arrays",
    "loggos.analytics.decoding.formats.registry": "`Registry.reader` calls them under `needing_extra`",
    "loggos.analytics.decoding.formats.schema_files:_protobuf": "`read_schema_file` calls it under `needing_extra`",
    "loggos.analytics.sql.cluster_data.system": "only a query calls it",
    "loggos.analytics.sql.records.scans": "only a query calls it",
    "loggos.analytics.sql.threads": "its caller has called `_sql_sources`",
    "loggos.client.cluster:Cluster.sql": "it calls `_sql_sources` first",
    "loggos.jobs.inputs.formats:_parquet": "it calls `arrow` first",
    "loggos.jobs.steps.arrow_combiner": "a job does without it",
    "loggos.jobs.steps.line_shuffle": "a job does without numpy",
    "loggos.backups.stores.store": "they run under `_opening`",
    "loggos.console.files.parquet_decoder": "`preview_parquet` checks before it starts this program",
    "loggos.console.files.parquet_cells": "its caller passes Arrow scalars",
}
modules = cache(source_modules)


@pytest.fixture(autouse=True, scope="module")
def trees_end_with_their_file():
    yield
    modules.cache_clear()
    files_in.cache_clear()


def provided_by(requirements):
    """Return the top-level modules of these requirements, and of all that they require in turn."""
    queue = [Requirement(text) for text in requirements]
    seen = set()
    for requirement in queue:  # grows while we walk it
        for extra in ("", *requirement.extras):
            key = (canonicalize_name(requirement.name), extra)
            if key not in seen and key[0] in installed():
                seen.add(key)
                needed = map(Requirement, requires(requirement.name) or ())
                queue += [each for each in needed if each.marker is None or each.marker.evaluate({"extra": extra})]
    return {module for name, _ in seen for module in installed()[name]}


@cache
def installed():
    """Return the top-level modules of each installed distribution."""
    found = {}
    for module, names in packages_distributions().items():
        for name in names:
            found.setdefault(canonicalize_name(name), set()).add(module)
    return found


@cache
def imports_by_function(module):
    """Return the names that each function of a module imports. The key "" is for the module's top level."""
    file = modules()[module]
    spans = [(node.lineno, node.end_lineno, name) for name, node in rules.functions(file.tree)]
    found = {"": {module.rpartition(".")[0]}}
    for line, name in rules.imports(file):
        function = next((function for first, last, function in spans if first <= line <= last), "")
        found.setdefault(function, set()).add(name)
    return found


def all_imports(module):
    return set().union(*imports_by_function(module).values()) - {""}


def is_guarded(module, function=""):
    """Return whether a function, or else a module's top level, calls a function that names an extra."""
    tree = modules()[module].tree
    top_level = [each for each in tree.body if not isinstance(each, rules.Function | ast.ClassDef)]
    statements = [dict(rules.functions(tree))[function]] if function else top_level
    return any(GUARD.search(ast.unparse(each)) for each in statements)


def optional_libraries(names):
    """Return the optional libraries that importing `names` loads, except through modules that name the extra themselves."""
    queue = sorted(names)
    for name in queue:  # grows while we walk it
        if name in modules() and not guards_its_imports(name):
            queue += sorted(imports_by_function(name)[""] - set(queue))
    return {name.partition(".")[0] for name in queue} & OPTIONAL


guards_its_imports = cache(is_guarded)


@pytest.mark.parametrize("extra", sorted(PROJECT["optional-dependencies"].keys() - {"all", "dev"}))
def test_an_extra_installs_the_modules_for_which_it_is_named(extra):
    assert set(EXTRAS[extra]) <= provided_by(PROJECT["optional-dependencies"][extra])


def test_every_imported_library_is_a_dependency_or_in_an_extra():
    known = {"loggos", *sys.stdlib_module_names, *provided_by(PROJECT["dependencies"]), *OPTIONAL, *UNDECLARED}
    imported = {(module, name.partition(".")[0]) for module in modules() for name in all_imports(module)}
    # A copy runs in the environment of databases, whose lock declares its driver.
    assert "\npsycopg2-binary==" in REQUIREMENTS.read_text("utf-8")
    imported.remove(("loggos.databases.postgres.copying.connection", "psycopg2"))
    report(f"{module}: {name} is not in EXTRAS" for module, name in sorted(imported) if name not in known)


def test_a_broker_imports_only_dependencies():
    required = {Requirement(text).name for text in PROJECT["dependencies"]}
    brokers = [module for module in modules() if module.startswith("loggos.streams.")]
    imported = {name for module in brokers for name in all_imports(module)}
    assert optional_libraries(imported) == {"re2"} and {"cramjam", "google-re2"} <= required


def unguarded_imports():
    """Yield each function that is the first to load an optional library, in a module that works without any."""
    for module in modules():
        if module.startswith(COMMANDS) or guards_its_imports(module) or optional_libraries([module]):
            continue
        for function, names in imports_by_function(module).items():
            if function and optional_libraries(names) and not is_guarded(module, function):
                yield module, function


def test_a_function_that_imports_an_optional_library_names_its_extra():
    found = {f"{module}:{function}": module for module, function in unguarded_imports()}
    unexplained = [name for name, module in found.items() if GUARDED_ELSEWHERE.keys().isdisjoint((name, module))]
    report(f"{name}: call `require_extra` before the import, or explain it in GUARDED_ELSEWHERE" for name in unexplained)
    assert GUARDED_ELSEWHERE.keys() <= {*found, *found.values()}


def test_no_message_words_the_command_itself():
    own = [file.path for file in modules().values() if re.search(r"pip install ['{]|as loggos\[", file.text)]
    assert own == [], "use `missing_extra`"
