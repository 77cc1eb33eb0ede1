"""What the problem of a full disk names, and which problems it explains."""

import re
import shlex
from types import SimpleNamespace

import pytest

from loggos.fleet.managed.postgres.disk_record import DatabaseUsage
from loggos.node.metrics import Metric
from loggos.operations.problems.disks import REFERRING_MAX, Contents, all_parts, beneath_full_disks, disk_problems
from loggos.operations.problems.grouping import Found, grouped
from loggos.operations.problems.kinds import problem
from loggos.operations.problems.model import ProblemList
from loggos.operations.problems.visibility import visible_to

GIB = 1 << 30
VOLUME = "volume/shop.db/0/data"
PSQL = "loggos db psql shop.db --admin --"


def full_of(part, usage=None):
    parts = {"outside": 12 * GIB, "log/node": GIB, part: 80 * GIB}
    contents = Contents(parts, "/var/lib/loggos", "/var/lib/loggos-fleet", {VOLUME: usage} if usage else {})
    (found,) = disk_problems(1, GIB // 2, 100 * GIB, "It rejects records", contents)
    return found


def first_command(found):
    return re.findall("`(.*?)`", found.remedy)[0]


@pytest.mark.parametrize(
    ("part", "named", "command"),
    [
        ("topic/orders", "the topic orders (80 GiB), then files outside Loggos (12 GiB)", "loggos topic rm orders --yes"),
        ("bucket/media", "the bucket media", "loggos fs rm -r -skipTrash '/media/*'"),
        ("bucket/postgres.shop.db", "the database's archive", "loggos fs du -h /postgres.shop.db"),
        ("bucket/fleet", "the deployed code", "loggos fs du -h /fleet"),
        ("output/shop", "the logs of shop", "loggos erase logs shop --yes"),
        ("work/shop.web", "the files that the tasks of shop.web", "loggos fleet stop shop.web"),
        ("volume/shop.redis/0/data", "the volume shop.redis/0/data", "loggos volume rm shop.redis/0/data"),
        ("builds", "builds", "rm -rf /var/lib/loggos-fleet/cache/builds/* "),
        ("outside", "files outside Loggos (80 GiB)", 'du -ahx "$(stat -Lc %m /var/lib/loggos)"'),
    ],
)
def test_the_largest_part_is_named_with_its_command(part, named, command):
    found = full_of(part)
    assert f"taken by {named}" in found.cause and "own state" not in found.cause
    assert first_command(found).startswith(command)


@pytest.mark.parametrize(
    ("usage", "named", "command"),
    [
        (DatabaseUsage("public.t", 70 * GIB, GIB), "70 GiB in its table public.t", f"{PSQL} -c 'TRUNCATE public.t'"),
        (DatabaseUsage("public.t", GIB, 70 * GIB), "70 GiB of WAL)", f"{PSQL} -c CHECKPOINT"),
        (DatabaseUsage("public.t", GIB, 70 * GIB, 60 * GIB), "WAL that is not archived", "loggos fleet logs shop.db"),
        (DatabaseUsage("public.t", GIB, 70 * GIB, 0, "old", 69 * GIB), "slot old", f'{PSQL} -c "SELECT pg_drop_replication_slot'),
        (DatabaseUsage(), "database shop.db (80 GiB)", "loggos db psql shop.db --admin"),
        (DatabaseUsage("public.t", GIB), "database shop.db (80 GiB)", "loggos db psql shop.db --admin"),
        (DatabaseUsage("public.t", 10 * GIB, 35 * GIB), "35 GiB of WAL)", f"{PSQL} -c CHECKPOINT"),
        (DatabaseUsage("t", 70 * GIB, referring=("a", "b")), "its table t", f"{PSQL} -c 'TRUNCATE t, a, b'"),
        (DatabaseUsage("t", 70 * GIB, is_view=True), "its materialized view t", f"{PSQL} -c 'REFRESH MATERIALIZED VIEW t WITH"),
        (
            DatabaseUsage("t", 9 * GIB, temporary_bytes=70 * GIB, temporary_pid=7),
            "70 GiB in temporary files",
            f'{PSQL} -c "SELECT pg_terminate_backend(7)"',
        ),
    ],
)
def test_a_database_is_explained_by_its_table_or_its_wal(usage, named, command):
    found = full_of(VOLUME, usage)
    assert named in found.cause and first_command(found).startswith(command)


def test_no_command_empties_more_tables_than_a_reader_can_check():
    found = full_of(VOLUME, DatabaseUsage("t", 70 * GIB, referring=("other",) * (REFERRING_MAX + 1)))
    assert "its table t" in found.cause and first_command(found) == "loggos db psql shop.db --admin"


def test_the_name_of_a_table_stays_one_word_of_the_command():
    table = '''public."it's $(large); ok"'''
    assert shlex.split(first_command(full_of(VOLUME, DatabaseUsage(table, 70 * GIB))))[-1] == f"TRUNCATE {table}"


def test_what_no_part_explains_is_outside_and_a_node_has_only_its_share_of_a_bucket():
    metrics = [
        Metric("gauge", "loggos_streams_log_size_bytes", "", {"orders": 10, "__loggos_logs.shop": 5}),
        Metric("gauge", "loggos_files_used_bytes", "", {"": 40}),
        Metric("gauge", "loggos_files_bucket_size_bytes", "", {"media": 60, "fleet": 20}),
    ]
    expected = {"output/shop": 7, "topic/orders": 10, "bucket/media": 30, "bucket/fleet": 10, "files": 0, "outside": 43}
    assert all_parts(100, {"output/shop": 2}, metrics) == expected


def test_only_an_administrator_sees_the_names():
    user = SimpleNamespace(is_admin=False, allows=lambda *_: True)
    (shown,) = visible_to(user, ProblemList(node=1, leader=1, problems=(full_of("topic/orders"),))).problems
    assert "MiB are free" in shown.cause and "orders" not in shown.cause + shown.remedy


def test_consequences_go_beneath_the_disk_that_has_the_volume():
    others = [
        ("database_unusable", "shop.db"),
        ("database_archive_failing", "shop.db"),
        ("volume_filling", "shop.db"),
        ("capacity_forecast", "disk/1"),
        ("logs_not_shipped", "shop"),
        ("database_damaged", "shop.db"),
        ("database_unusable", "blog.db"),
        ("capacity_forecast", "memory/1"),
    ]
    found = [Found(full_of("outside")), *(Found(problem(kind, subject, "", "", "")) for kind, subject in others)]
    volumes = [SimpleNamespace(workload="shop.db", node=1), SimpleNamespace(workload="blog.db", node=2)]
    roots = {each.key for each in grouped(beneath_full_disks(found, volumes))}
    assert roots == {"disk_full:1", "database_damaged:shop.db", "database_unusable:blog.db", "capacity_forecast:memory/1"}
