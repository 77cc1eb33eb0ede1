"""The pinned environment of databases, and the names of their archives."""

from loggos.databases.postgres.environment import KEPT_FOLDERS, LOCK_PREFIXES, provide_code
from loggos.fleet.code.archive import file_digest
from loggos.fleet.code.environments import LOCK_CHARS, packages_of
from loggos.fleet.code.installation import trim_packages
from loggos.fleet.managed.postgres.names import archive_bucket
from loggos.fleet.rules.buckets import bucket_problem


def test_the_environment_is_never_evicted_under_a_database(tmp_path):
    code = provide_code(tmp_path)
    assert file_digest(tmp_path / f"{code.archive}.tar") == code.archive
    assert code.lock[:LOCK_CHARS] in LOCK_PREFIXES, "add it, and keep those of released versions"


def test_of_the_services_of_aws_only_s3_is_kept(tmp_path):
    data = packages_of(tmp_path) / "botocore/data"
    for name in "s3/2006-03-01", "ec2/2016-11-15":
        (data / name).mkdir(parents=True)
    (data / "endpoints.json").touch()
    trim_packages(tmp_path, KEPT_FOLDERS)
    assert {str(path.relative_to(data)) for path in data.rglob("*")} == {"endpoints.json", "s3", "s3/2006-03-01"}


def test_each_database_has_a_bucket_that_no_workload_can_name():
    names = ["shop.db", "shop.Db", "shop.d_b", "shop.d-b", "x" * 62, "x" * 63, archive_bucket("A").partition(".")[2]]
    buckets = {archive_bucket(name) for name in [*names, "A"]}
    assert len(buckets) == len(names) + 1
    for bucket in buckets:
        assert "Loggos itself" in bucket_problem(bucket)
        assert not bucket_problem(bucket.replace("postgres", "anything"))
