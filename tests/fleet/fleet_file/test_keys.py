"""Every field of a specification belongs to a declared key, and what is derived from a declaration follows it."""

from pathlib import Path

import msgspec
import pytest
from msgspec.structs import replace

from loggos.fleet.api.endpoints.sessions import OpenSession
from loggos.fleet.api.older_clients import for_older_client
from loggos.fleet.api.sessions import session_spec
from loggos.fleet.api.settings import minor_settings_of, settings_of
from loggos.fleet.fleet_file.key import Heir
from loggos.fleet.fleet_file.keys import COMMON_KEYS, inherited
from loggos.fleet.fleet_file.levels import LATER_FIELDS, needed_level
from loggos.fleet.fleet_file.managed_parts import table_part
from loggos.fleet.fleet_file.reader import parse_fleet_file, read_fleet_file
from loggos.fleet.fleet_file.workload import default_spec
from loggos.fleet.managed.registry import WITH_TABLES
from loggos.fleet.specs.levels import LEVEL_5_FIELDS
from loggos.fleet.specs.workloads import Session, WorkloadSpec

KEYS = [*COMMON_KEYS, *(key for each in WITH_TABLES for key in table_part(each).KEYS.values())]
INTERNAL = {"name", "kind", "inherits_secrets", "postgres.restore_from", "postgres.restore_ms"}  # which no key sets
# What feature level 6 decodes besides LEVEL_5_FIELDS. This list never grows.
LEVEL_6 = """resources.disk_mib timing.healthy_ms image.reference image.platform image.ports image.size_bytes secrets.variable
    application inherits_secrets build live stop_signal image_port session session.workload session.window session.term
    postgres postgres.version postgres.settings postgres.extensions postgres.retention_days postgres.restore_from
    postgres.restore_ms tls tls.http_port tls.https_port tls.redirects tls.certificates tls.acme tls.acme.email
    tls.acme.directory tls.acme.ca body_bytes_max silence_ms streams_uploads ports primary uses bucket bucket_url volumes
    volumes.name volumes.size_mib volumes.path volumes.is_backed_up volumes.backup_command"""
SERVICE = '[service.a]\ncommand = "x"\n'
EVERY_KEY = read_fleet_file(Path(__file__).with_name("every_key.toml")).specs


def paths(kind, prefix=""):
    for field in getattr(kind, "fields", ()):
        yield prefix + field.name
        yield from paths(field.type, f"{prefix}{field.name}.")
    for inner in (*getattr(kind, "types", ()), *([kind.item_type] if hasattr(kind, "item_type") else [])):
        yield from paths(inner, prefix)


PATHS = list(paths(msgspec.inspect.type_info(WorkloadSpec)))


def is_within(path, others):
    return any(f"{path}.".startswith(f"{other}.") for other in others)


def is_released(path):
    holder, _, field = path.rpartition(".")
    return path in LEVEL_6.split() or field in LEVEL_5_FIELDS.get(holder, "").split()


def test_every_field_belongs_to_a_key_or_is_internal():
    declared = {field for key in KEYS for field in key.fields}
    assert declared | INTERNAL <= set(PATHS) and not declared & INTERNAL
    leaves = [path for path in PATHS if not any(other.startswith(f"{path}.") for other in PATHS)]
    assert [path for path in leaves if not is_within(path, declared | INTERNAL)] == []


def test_exactly_the_fields_that_level_6_lacks_declare_a_level():
    assert [path for path in PATHS if is_released(path) == is_within(path, LATER_FIELDS)] == []


@pytest.mark.parametrize(
    ("text", "key"),
    [
        (SERVICE + 'uses = ["reports@db"]', "uses"),
        (SERVICE + 'volumes.data = { backup = true, backup_paths = ["dump"] }', "volumes"),
        (SERVICE + 'route = "a.org"\nautoscale = { max = 2, objective = true }', "autoscale"),
        (SERVICE + 'route = "a.org"\nautoscale = { max = 2, objective = true }\nobjective.probe = "/"', "objective"),
        ('[postgres.a]\nroles.reports = "read"', "roles"),
        ('[postgres.a]\ndrill_query = "SELECT true"', "drill_query"),
        ("[redis.a]", "redis"),
    ],
)
def test_a_key_of_level_7_needs_that_level_and_is_hidden_from_older_clients(text, key):
    (spec,) = parse_fleet_file(text, Path("fleet.toml")).specs
    assert needed_level(spec) == (7, key)
    sent = for_older_client("fleet.show", {"spec": spec}, "*/*")["spec"]
    assert needed_level(msgspec.convert(sent, WorkloadSpec))[0] < 7


def test_every_label_of_every_key_has_a_place():
    databases = parse_fleet_file("[postgres.a]\n[redis.b]", Path("fleet.toml")).specs
    for spec in (*EVERY_KEY, *databases):
        own = [key for each in WITH_TABLES if each.describes(spec) for key in table_part(each).KEYS.values()]
        declared = {label for key in (*COMMON_KEYS, *own) for label, _ in key.lines(spec)}
        assert sorted(label for label, _ in (*settings_of(spec), *minor_settings_of(spec))) == sorted({*declared, "next run"})


def test_the_task_of_a_drill_has_no_settings_of_a_database():
    drill = replace(default_spec("drill"), session=Session("drill", is_drill=True))
    assert "retention" not in dict(settings_of(drill)) and needed_level(drill) == (7, "session")


def test_a_session_has_the_keys_that_are_declared_for_it_and_no_route_or_port():
    for spec in EVERY_KEY:
        session = session_spec(spec, OpenSession(spec.name, "0" * 8))
        assert inherited(session, spec, Heir.SESSION) == session
        assert (session.environment, session.secrets, session.roles) == (spec.environment, spec.secrets, spec.roles)
        assert not (session.routes or session.port or session.stop_signal)
        spare = inherited(session, spec, Heir.SPARE)
        assert (spare.command, spare.port, spare.stop_signal, spare.routes) == (spec.command, spec.port, spec.stop_signal, ())
