"""What a user of each Python client does with S3: `python programs.py NAME [ARGUMENT…]`.

Each runs in its own process, in which the environment names the endpoint, the key, the CA and the bucket.
"""

import io
import os
import random
import sys
from contextlib import contextmanager
from pathlib import Path

ENDPOINT = os.environ["AWS_ENDPOINT_URL"]
KEY = os.environ["AWS_ACCESS_KEY_ID"]
SECRET = os.environ["AWS_SECRET_ACCESS_KEY"]
CA_FILE = os.environ["SSL_CERT_FILE"]
BUCKET = os.environ["BUCKET"]
OPTIONS = {"aws_endpoint_url": ENDPOINT, "aws_access_key_id": KEY, "aws_secret_access_key": SECRET, "aws_region": "us-east-1"}
LARGE = random.Random(1).randbytes(11 << 20)  # most clients upload this in parts
ODD = "12:30 a+b=ü%20&.txt"


@contextmanager
def raises(kind):
    try:
        yield
    except kind:
        return
    raise AssertionError(f"no {kind}")


def use_boto3():
    import boto3

    s3 = boto3.client("s3", endpoint_url=ENDPOINT)
    s3.put_object(Bucket=BUCKET, Key="empty", Body=b"")
    tag = s3.put_object(Bucket=BUCKET, Key=ODD, Body=b"small", Metadata={"by": "me"})["ETag"]
    found = s3.get_object(Bucket=BUCKET, Key=ODD, IfMatch=tag, Range="bytes=1-3")
    assert (found["Body"].read(), found["Metadata"]) == (b"mal", {"by": "me"})
    s3.upload_fileobj(io.BytesIO(LARGE), BUCKET, "a/large")
    s3.copy({"Bucket": BUCKET, "Key": "a/large"}, BUCKET, "a.copy")
    s3.download_fileobj(BUCKET, "a.copy", downloaded := io.BytesIO())
    assert downloaded.getvalue() == s3.get_object(Bucket=BUCKET, Key="a/large")["Body"].read() == LARGE
    objects = boto3.resource("s3", endpoint_url=ENDPOINT).Bucket(BUCKET).objects
    assert [each.key for each in objects.page_size(1)] == [ODD, "a.copy", "a/large", "empty"]
    objects.delete()
    s3.delete_bucket(Bucket=BUCKET)


def use_s3fs():
    import s3fs

    fs = s3fs.S3FileSystem(endpoint_url=ENDPOINT)
    fs.pipe_file(f"{BUCKET}/d/{ODD}", b"first", mode="create")
    with raises(FileExistsError):
        fs.pipe_file(f"{BUCKET}/d/{ODD}", b"second", mode="create")
    with fs.open(f"{BUCKET}/d/e/large", "wb") as file:
        file.write(LARGE)
    with fs.open(f"{BUCKET}/d/e/large", "ab") as file:  # copies the object as its first part
        file.write(b"more")
    fs.copy(f"{BUCKET}/d", f"{BUCKET}/moved", recursive=True)
    fs.rm(f"{BUCKET}/d", recursive=True)
    assert fs.find(BUCKET) == [f"{BUCKET}/moved/{ODD}", f"{BUCKET}/moved/e/large"]
    assert fs.open(f"{BUCKET}/moved/e/large").read() == LARGE + b"more"
    fs.rm(f"{BUCKET}/moved", recursive=True)
    assert fs.ls(BUCKET) == []


def use_obstore():
    from obstore.exceptions import AlreadyExistsError, PreconditionError
    from obstore.store import S3Store

    store = S3Store(BUCKET, endpoint=ENDPOINT)
    first = store.put("d/small", b"first", mode="create")
    with raises(AlreadyExistsError):
        store.put("d/small", b"lost", mode="create")
    store.put("d/small", b"second", mode={"e_tag": first["e_tag"]})
    with raises(PreconditionError):
        store.put("d/small", b"lost", mode={"e_tag": first["e_tag"]})
    store.put("large", LARGE)
    store.rename("large", "d/moved")
    assert bytes(store.get("d/moved").bytes()) == LARGE and bytes(store.get_range("d/small", start=1, end=3)) == b"ec"
    assert [each["path"] for each in store.list().collect()] == ["d/moved", "d/small"]
    store.delete(["d/moved", "d/small"])
    assert store.list_with_delimiter()["common_prefixes"] == []


def use_polars():
    import polars as pl

    frame = pl.DataFrame({"n": [1, 2], "blob": [LARGE, b""]})
    frame.write_parquet(f"s3://{BUCKET}/t/a.parquet", storage_options=OPTIONS)
    frame.tail(1).lazy().sink_parquet(f"s3://{BUCKET}/t/b.parquet", storage_options=OPTIONS)
    assert pl.read_parquet(f"s3://{BUCKET}/t/*.parquet", storage_options=OPTIONS).equals(pl.concat([frame, frame.tail(1)]))


def use_pyarrow():
    import pyarrow as pa
    from pyarrow import fs, parquet

    s3 = fs.S3FileSystem(endpoint_override=ENDPOINT, access_key=KEY, secret_key=SECRET, region="us-east-1")
    s3.create_dir(f"{BUCKET}/empty/inner")
    assert s3.get_file_info(f"{BUCKET}/empty/inner").type == s3.get_file_info(BUCKET).type == fs.FileType.Directory
    table = pa.table({"blob": [LARGE, b""], "day": ["a", "b"]})
    parquet.write_to_dataset(table, f"{BUCKET}/t", ["day"], filesystem=s3)
    assert parquet.read_table(f"{BUCKET}/t", filesystem=s3).to_pydict() == table.to_pydict()
    s3.open_output_stream(f"{BUCKET}/t/nothing").close()
    s3.move(f"{BUCKET}/t/nothing", f"{BUCKET}/moved")
    s3.delete_dir(f"{BUCKET}/t")
    s3.delete_dir(f"{BUCKET}/empty")
    left = [each.path for each in s3.get_file_info(fs.FileSelector(BUCKET, recursive=True))]
    assert left == [f"{BUCKET}/moved"], left


def use_duckdb():
    import duckdb
    import duckdb_extension_httpfs

    (extension,) = Path(duckdb_extension_httpfs.__path__[0]).rglob("*.duckdb_extension")
    sql = duckdb.connect(config={"autoinstall_known_extensions": False}).execute
    sql(f"LOAD '{extension}'; SET ca_cert_file = '{CA_FILE}'")  # DuckDB verifies its makers' signature
    sql(f"CREATE SECRET (TYPE s3, KEY_ID '{KEY}', SECRET '{SECRET}', ENDPOINT '{ENDPOINT.partition('//')[2]}', URL_STYLE path)")
    sql(f"COPY (SELECT range n, 'a b:' || n % 3 AS k FROM range(1000)) TO 's3://{BUCKET}/t' (FORMAT parquet, PARTITION_BY k)")
    assert sql(f"SELECT sum(n), max(k) FROM 's3://{BUCKET}/t/*/*.parquet'").fetchall() == [(499_500, "a b:2")]


def use_deltalake():
    import pyarrow as pa
    from deltalake import DeltaTable, write_deltalake

    for number in range(3):
        write_deltalake(f"s3://{BUCKET}/t", pa.table({"row": [str(number)]}), mode="append", storage_options=OPTIONS)
    table = DeltaTable(f"s3://{BUCKET}/t", storage_options=OPTIONS)
    table.create_checkpoint()
    table.optimize.compact()
    assert len(table.vacuum(0, dry_run=False, enforce_retention_duration=False)) == 3
    assert delta_rows() == ["0", "1", "2"]


def delta_rows():
    from deltalake import DeltaTable, QueryBuilder

    table = DeltaTable(f"s3://{BUCKET}/t", storage_options=OPTIONS)
    return sorted(QueryBuilder().register("t", table).execute("SELECT * FROM t").read_all()["row"].to_pylist())


def print_delta_rows():
    print(*delta_rows())


def append_to_delta(writer, count, *endpoints):
    """Print each row whose commit was acknowledged. After an error, continue with another row through the next node."""
    import pyarrow as pa
    from deltalake import write_deltalake
    from deltalake.exceptions import DeltaError

    done = failed = 0
    while done < int(count):
        row = f"{writer}-{done + failed}"
        options = OPTIONS | {"aws_endpoint_url": endpoints[failed % len(endpoints)]}
        os.environ["AWS_ENDPOINT_URL"] = options["aws_endpoint_url"]
        try:
            write_deltalake(f"s3://{BUCKET}/t", pa.table({"row": [row]}), mode="append", storage_options=options)
        except (OSError, DeltaError):
            failed += 1
            if failed == 20:
                raise
        else:
            print(row, flush=True)
            done += 1


def use_mlflow():
    from mlflow.store.artifact.artifact_repository_registry import get_artifact_repository

    Path("model/data").mkdir(parents=True)
    Path("model/data/weights").write_bytes(LARGE)
    Path("model/notes.txt").write_text("notes")
    store = get_artifact_repository(f"s3://{BUCKET}/run/artifacts")
    store.log_artifacts("model", "model")
    listed = [(each.path, each.is_dir) for each in store.list_artifacts("model")]
    assert listed == [("model/data", True), ("model/notes.txt", False)]
    Path("out").mkdir()
    assert Path(store.download_artifacts("model", "out"), "data/weights").read_bytes() == LARGE
    store.delete_artifacts("model")
    assert store.list_artifacts() == []


def use_django():
    import requests
    from django.conf import settings
    from django.core.files.base import ContentFile
    from storages.backends.s3 import S3Storage

    settings.configure()
    storage = S3Storage(bucket_name=BUCKET, endpoint_url=ENDPOINT)
    name = storage.save(f"uploads/{ODD}", ContentFile(b"text"))
    response = requests.get(storage.url(name), verify=CA_FILE)
    assert (response.content, response.headers["Content-Type"]) == (b"text", "text/plain"), response.content
    with storage.open("uploads/large", "wb") as file:
        file.write(LARGE)
    form = storage.connection.meta.client.generate_presigned_post(BUCKET, "uploads/${filename}")
    response = requests.post(form["url"], form["fields"], files={"file": ("posted", b"form")}, verify=CA_FILE)
    assert response.status_code == 204, response.content
    assert storage.listdir("uploads") == ([], [ODD, "large", "posted"]) and storage.open("uploads/large").read() == LARGE
    storage.delete(name)
    assert not storage.exists(name) and storage.size("uploads/posted") == 4


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
