"""Downloads the tests' Java libraries from Maven's central repository, and keeps them in the user's cache directory.

`python -m tests.interop.maven` downloads the common libraries in advance. A test downloads a missing library on demand.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
from functools import cache
from pathlib import Path

ZOOKEEPER = (
    "org.apache.zookeeper:zookeeper:3.9.6",
    # The server needs this library and the next, but Maven does not fetch them as its runtime dependencies.
    "org.xerial.snappy:snappy-java:1.1.10.5",
    "io.dropwizard.metrics:metrics-core:4.1.12.1",
    "commons-cli:commons-cli:1.5.0",  # needed by ZooKeeper's command-line client
    "org.slf4j:slf4j-simple:2.0.13",
)
CURATOR = ("org.apache.curator:curator-recipes:5.9.0", "org.slf4j:slf4j-simple:1.7.36")
KAFKA = (
    "org.apache.kafka:kafka_2.13:4.4.0",
    "org.apache.kafka:kafka-tools:4.4.0",
    "org.apache.logging.log4j:log4j-slf4j-impl:2.25.5",  # needed for Kafka's log output
)
HADOOP = ("org.apache.hadoop:hadoop-client:3.5.0", "org.apache.hadoop:hadoop-hdfs:3.5.0")
AWS_SDK = ("software.amazon.awssdk:s3-transfer-manager:2.59.7",)
ICEBERG = ("org.apache.iceberg:iceberg-spark-runtime-4.1_2.13:1.11.0",)  # fetched only where Spark is installed
FETCH_DEADLINE_S = 90  # shorter than a test's timeout
PROJECT = """<project xmlns="http://maven.apache.org/POM/4.0.0">
<modelVersion>4.0.0</modelVersion><groupId>loggos</groupId><artifactId>tests</artifactId><version>1</version>
<dependencies>{}</dependencies></project>
"""
DEPENDENCY = "<dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"


def curator(release: str) -> tuple[str, ...]:
    """Return the libraries of a release of Curator."""
    return (f"org.apache.curator:curator-recipes:{release}", *CURATOR[1:])


@cache
def class_path(libraries: tuple[str, ...]) -> str | None:
    """Return the class path of these libraries and their dependencies, or None if they cannot be downloaded.

    Each library is given as `group:artifact:version`.
    """
    home = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "loggos" / "java"
    folder = home / "+".join(library.split(":", 1)[1].replace(":", "-") for library in libraries)
    if not folder.exists() and shutil.which("mvn") is not None:
        home.mkdir(parents=True, exist_ok=True)
        with (home / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # tests run in several processes
            if not folder.exists():
                fetch(libraries, folder)
    return f"{folder}/*" if folder.exists() else None


def fetch(libraries: tuple[str, ...], folder: Path) -> None:
    """Download the libraries and their dependencies into `folder`. If the download fails, `folder` is not created."""
    making = folder.with_name(f"{folder.name}.part")
    shutil.rmtree(making, ignore_errors=True)
    making.mkdir()
    (making / "pom.xml").write_text(PROJECT.format("".join(DEPENDENCY.format(*library.split(":")) for library in libraries)))
    command = ["mvn", "-q", "-B", "dependency:copy-dependencies", "-DincludeScope=runtime", f"-DoutputDirectory={making}"]
    try:
        subprocess.run(command, cwd=making, capture_output=True, timeout=FETCH_DEADLINE_S, check=True)
    except (subprocess.CalledProcessError, subprocess.TimeoutExpired):
        return
    making.rename(folder)


if __name__ == "__main__":
    for wanted in (ZOOKEEPER, CURATOR, curator("5.5.0"), KAFKA, HADOOP, AWS_SDK):
        print(class_path(wanted))
