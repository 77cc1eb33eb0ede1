"""Fleet files: what each key means, and that each mistake is reported with its line."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from loggos.base.errors import InputError
from loggos.fleet.code.requirements import Packaging
from loggos.fleet.fleet_file.keys import SERVICE_KEYS, SHARED_KEYS, TASK_KEYS
from loggos.fleet.fleet_file.reader import FILE_BYTES_MAX, Source, parse_fleet_file, read_fleet_file
from loggos.fleet.fleet_file.tables.proxy import KEYS as PROXY_KEYS
from loggos.fleet.fleet_file.values import parse_cpu, parse_cron, parse_duration, parse_memory
from loggos.fleet.specs.workloads import Autoscale, LabelConstraint, QueueSpec, Resources, Signal, Timing, WorkloadSpec

EVERY_KEY = Path(__file__).with_name("every_key.toml")
SERVICE = '[service.a]\ncommand = "x"\n'
TASK = '[task.a]\ncommand = "x"\n'


def test_every_key_reaches_the_specification() -> None:
    file = read_fleet_file(EVERY_KEY)
    specs = {spec.name: spec for spec in file.specs}
    api = specs["api"]
    assert api.command == ("/bin/sh", "-c", "uvicorn shop:app --port $PORT")
    assert api.resources == Resources(500, 1536, 64, 1500, disk_mib=2048)
    assert api.timing == Timing(120_000, 20_000, 1_500, 60_000, 30_000)
    assert (api.count, api.autoscale) == (2, Autoscale(Signal.CPU, 300, 2, 6))
    assert api.environment == (("DEBUG", "false"), ("REGION", "us"), ("WORKERS", "2"))
    assert api.routes == ("shop.example.org", "*.shop.example.org")
    assert api.constraints[:2] == (LabelConstraint("zone", "in", ("a", "b")), LabelConstraint("disk", "exists"))
    assert specs["worker"].command == ("python", "worker.py", "$(HOME)")
    assert specs["worker"].resources.memory_mib == 128
    assert (specs["report"].is_exclusive, specs["report"].timing.run_ms) == (True, 5_400_000)
    assert not specs["train"].is_exclusive
    assert file.queues[1] == QueueSpec("research", 3, (("cpu_milli", 2_000),), (), "batch")
    assert [file.sources[name] for name in ("api", "web", "exporter")] == [
        Source(folder=EVERY_KEY.parent, packaging=Packaging(python="3.13", requirements=None)),
        Source(image=EVERY_KEY.with_name("web.tar")),
        Source(),
    ]
    of_application = read_fleet_file(EVERY_KEY.with_name("every_key_of_application.toml"))
    used_keys = {key for each in (file, of_application) for section in each.sections.values() for key in section.values}
    assert used_keys == {*SHARED_KEYS, *SERVICE_KEYS, *TASK_KEYS, *PROXY_KEYS}
    every_spec = (*file.specs, *of_application.specs)
    used_fields = {name for spec in every_spec for name, value in msgspec.structs.asdict(spec).items() if value}
    set_elsewhere = {"code", "image", "image_build", "is_run_as_submitter", "session", "postgres"}
    set_elsewhere |= {"redis", "database_roles", "used_roles", "drill_query", "has_pool"}  # of databases, in test_keys.py
    set_elsewhere |= {"withheld"}  # by the cluster, in tests/fleet/outcomes/test_kept_data.py
    set_elsewhere |= {"has_public_wildcard"}  # in test_buckets.py
    set_elsewhere |= {"shared_volumes"}  # in test_shared_volumes.py
    set_elsewhere |= {"logs"}  # of applications, in tests/fleet/logs/test_retention.py
    set_elsewhere |= {"drops_assets"}  # in tests/fleet/code/test_assets.py
    assert set(WorkloadSpec.__struct_fields__) - used_fields == set_elsewhere


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (SERVICE + 'route = "a.org"\npassword = "SITE_PASSWORD"', "4: service.a.password: it names a secret of an application"),
        (SERVICE + "replcas = 2", "3: service.a.replcas: unknown key: did you mean replicas?"),
        (TASK + 'schedule = "* * * * *"', "3: task.a.schedule: unknown key: did you mean cron?"),
        ('[services.a]\ncommand = "x"', "1: services: unknown key: did you mean service?"),
        ('[service]\ncommand = "x"', "2: service.command: the table has no name"),
        ('[[service]]\ncommand = "x"', "1: service: expected a table"),
        ('\n[service."a.\\u001b"]\ncommand = "x"', "service.'a.\\x1b': 'a.\\x1b' is not a valid name"),
        ("\n[service.a]\ncpu = 1", "2: service.a: the key command is missing"),
        (SERVICE + "memory = 256", "3: service.a.memory: 256 is not an amount of memory"),
        (SERVICE + "memory = 256MiB", "3: not valid TOML: expected newline or end of document after a statement; text needs"),
        (SERVICE + 'memory = "900TiB"', "3: service.a.memory: '900TiB' is an impossible amount"),
        ('[task.a]\ncommand = "python\u00a0a.py"', "2: task.a.command: the program's name is followed by a no-break space"),
        (SERVICE + "cpu = 0", "3: service.a.cpu: 0 is an impossible amount"),
        (SERVICE + "cpu = nan", "3: service.a.cpu: nan is not an amount"),
        (SERVICE + "cpu = 2\ncpu_limit = 1", "4: service.a.cpu_limit: is less than"),
        (SERVICE + "replicas = true", "3: service.a.replicas: true is not a whole number"),
        (SERVICE + "singleton = true\nreplicas = 0", "4: service.a.replicas: contradicts singleton"),
        (SERVICE + "singleton = true\nreplicas = 2", "4: service.a.replicas: contradicts singleton"),
        (SERVICE + 'singleton = true\nlease = "500ms"', "4: service.a.lease: is too short"),
        (TASK + 'overlap = false\nlease = "500ms"', "4: task.a.lease: is too short"),
        (TASK + "gang = true\ncount = 257", "4: task.a.count: a gang can have at most 256"),
        (SERVICE + "autoscale = {min = 3, max = 2, cpu = 1}", "3: service.a.autoscale.max: 2 is not a whole number from 3"),
        (SERVICE + "autoscale = {max = 2, lag = 1}", "3: service.a.autoscale.group: lag and group go together"),
        (SERVICE + "autoscale = {max = 2, requests = 1}", "3: service.a.autoscale: the proxy counts"),
        (SERVICE + "autoscale = {max = 2, objective = true}", "3: service.a.autoscale: the proxy counts"),
        (SERVICE + "autoscale = {max = 2, objective = false}", "3: service.a.autoscale: set exactly one of"),
        (SERVICE + "autoscale = {max = 2, objective = true, cpu = 1}", "3: service.a.autoscale: set exactly one of"),
        (SERVICE + 'cron = "* * * * *"', "3: service.a.cron: only a task has this key"),
        (SERVICE + 'route = "https://a.org/"', "3: service.a.route: 'https://a.org/' is not a host name"),
        (SERVICE + 'route = "a"\npolicy = "p3c"', "4: service.a.policy: 'p3c' is not a balancing policy: did you mean p2c?"),
        (SERVICE + 'route = "a"\n[service.b]\ncommand = "x"\nroute = "A"', "6: service.b.route: a is already routed to a"),
        (SERVICE + 'constraints = ["cores >= many"]', "3: service.a.constraints: constraint cores >= many: 'many' is not"),
        (SERVICE + 'image = "a.tar"\ncode = "."', "4: service.a.code: contradicts image"),
        (SERVICE + "[service.a.env]\nA = 1\nPORT = 80", "5: service.a.env.PORT: the fleet sets PORT"),
        (SERVICE + TASK, "3: task.a: the name belongs to a service"),
        (TASK + 'cron = "61 * * * *"', "3: task.a.cron: '61 * * * *' is not a cron line (bad minute)"),
        (TASK + 'cron = "0 0 30 2 *"', "3: task.a.cron: '0 0 30 2 *' is"),
        (TASK + 'cron = "@daily"\nzone = "europe/berlin"', "4: task.a.zone: 'europe/berlin' is not a time zone: did you mean"),
        (TASK + 'timeout = "soon"', "3: task.a.timeout: 'soon' is not a duration"),
        ('[task.a]\ncommand = """\ncpu = 1\n[task.b]\n"""\nroles = [\n"]",\n]\ncpu = -1', "9: task.a.cpu: -1 is not"),
        ('[defaults]\n\nmemory = "1"\n' + SERVICE, "3: defaults.memory:"),
        ('[queue.a]\nparent = "b"\n[queue.b]\nparent = "a"', "2: queue.a.parent: the queue would be inside itself"),
        ("[queue.a]\nlimit.cpu = 1\nguaranteed.cpu = 2", "queue.a.guaranteed: is more than"),
        ('[proxy]\nkey = "k"', "2: proxy.key: TLS needs both"),
        ("# nothing", " describes nothing"),
        ("a = " + "[" * 5_000, " nested too deeply"),
    ],
    ids=lambda value: value[-30:],
)
def test_a_mistake_is_reported_with_its_line(text: str, message: str) -> None:
    with pytest.raises(InputError) as caught:
        parse_fleet_file(text, Path("f.toml"), ["p2c"])
    assert str(caught.value).startswith("f.toml")
    assert message in str(caught.value)


def test_a_caller_can_locate_any_key() -> None:
    file = parse_fleet_file(f'[defaults]\ncpu = 1\n{SERVICE}memory = "1G"\n[queue.q]\nweight = 2', Path("f"))
    assert [file.locate("a", key) for key in ("cpu", "memory", "gpus")] == ["f:2", "f:5", "f:3"]
    assert file.locate_queue("q", "weight") == "f:7"


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_saved_on_windows_means_the_same(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "fleet.toml").write_text(EVERY_KEY.read_text(), encoding, newline="\r\n")
    assert read_fleet_file(tmp_path).specs == read_fleet_file(EVERY_KEY).specs


def test_a_huge_or_missing_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(InputError, match=r"fleet\.toml cannot be read"):
        read_fleet_file(tmp_path)
    (tmp_path / "fleet.toml").write_bytes(b"#" * (FILE_BYTES_MAX + 1))
    with pytest.raises(InputError, match="larger than 256 KiB"):
        read_fleet_file(tmp_path)


def test_units() -> None:
    assert [parse_memory(text) for text in ("256MiB", "256 mi", "1g", "1GB", "0.5GiB")] == [256, 256, 1024, 954, 512]
    assert [parse_cpu(value) for value in (2, 0.3, "0.25", "50m")] == [2000, 300, 250, 50]
    assert [parse_duration(value) for value in ("250ms", 1.5, "1h 30m", "2d")] == [250, 1500, 5_400_000, 172_800_000]
    assert parse_cron("@daily") == "0 0 * * *"
