"""Starts Loggos and SeaweedFS on loopback, each with three replicas and an empty bucket."""

from __future__ import annotations

import json
import secrets
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from bench.s3.load import BUCKET, Request, S3Endpoint, WebHdfsEndpoint
from loggos.base.limits import BENCH_START_DEADLINE_S
from loggos.base.retrying import poll
from loggos.base.users import process_user
from loggos.bench.against_releases import ROOT, Brokers
from loggos.bench.clusters import HOST, ClusterError, free_base_port
from loggos.bench.streams.peers import LoggosBrokers
from loggos.host.processes import cpu_seconds, process_tree
from loggos.node.ports import WEBHDFS


class Loggos(NamedTuple):
    """A running cluster, and the two protocols of its first node."""

    nodes: LoggosBrokers
    s3: S3Endpoint
    webhdfs: WebHdfsEndpoint


def _insist(endpoint: S3Endpoint, request: Request) -> None:
    """Repeat a request until the starting server accepts it."""

    def is_done() -> bool:
        try:
            endpoint.send([request])
        except (ClusterError, OSError, EOFError):
            return False
        return True

    if not poll(is_done, BENCH_START_DEADLINE_S, 0.2):
        endpoint.send([request])


@contextmanager
def running_loggos(directory: Path, *, secure: bool = False, source: Path = ROOT / "src") -> Iterator[Loggos]:
    """Run `loggos up` with the code in `source`, and remove its data afterwards."""
    nodes = Brokers(directory, free_base_port(), secure=secure)
    nodes.source = source
    port = nodes.base_port + WEBHDFS
    try:
        nodes.start()
        if (profile := nodes.profile) is None:
            s3 = S3Endpoint("S3", port, process_user(), "unused", nodes.cpu_s)
            webhdfs = WebHdfsEndpoint("WebHDFS", port, process_user(), "", nodes.cpu_s)
        else:
            file = directory / "profile.toml"
            profile.save(file)
            command = [sys.executable, "-m", "loggos", "access-key", "create", "--json", "--profile", str(file)]
            key = json.loads(subprocess.check_output([*command, "--cluster", profile.cluster[0]]))
            s3 = S3Endpoint("S3", port, key["access_key_id"], key["secret_access_key"], nodes.cpu_s, profile.ssl_context())
            webhdfs = WebHdfsEndpoint("WebHDFS", port, profile.user, profile.secret, nodes.cpu_s, s3.tls)
        _insist(s3, Request("PUT", ""))
        yield Loggos(nodes, s3, webhdfs)
    except (OSError, EOFError) as error:
        logged = (directory / "data/node1/node.log").read_text().splitlines()[-10:]
        raise ClusterError(f"{error!r}; the last lines of node 1's log: {' | '.join(logged)}") from error
    finally:
        nodes.stop()
        shutil.rmtree(directory)


@contextmanager
def running_seaweedfs(directory: Path) -> Iterator[S3Endpoint]:
    """Run a master, a filer with S3, and three volume servers, and remove their data afterwards."""
    base = free_base_port()
    secret = secrets.token_hex()
    user = {"name": BUCKET, "credentials": [{"accessKey": BUCKET, "secretKey": secret}], "actions": ["Admin"]}
    listeners = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    server = [
        *("server", *(f"-{name}={port}" for port, name in enumerate(listeners, base))),
        *("-master.telemetry=false", "-master.peers=none", "-master.defaultReplication=002", "-master.volumeSizeLimitMB=4096"),
        *("-s3", "-s3.config=../s3.json", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"),
        *("-filer.defaultReplicaPlacement=002", "-volume.max=30", "-volume.minFreeSpace=0"),
    ]
    volume = ["volume", f"-master={HOST}:{base + 2}.{base + 3}", "-max=30", "-minFreeSpace=0"]
    commands = [server, *([*volume, f"-port={port}", f"-port.grpc={port + 1}"] for port in (base + 8, base + 10))]
    with ExitStack() as stack:
        directory.mkdir()
        stack.callback(shutil.rmtree, directory)
        stack.callback(_remove_sockets, range(base, base + len(listeners)))
        (directory / "s3.json").write_text(json.dumps({"identities": [user]}))
        pids = []
        for number, command in enumerate(commands):
            home = directory / str(number)
            home.mkdir()
            words = ["weed", "-logtostderr", *command, f"-ip={HOST}", f"-ip.bind={HOST}", f"-dir={home}"]
            process = stack.enter_context(subprocess.Popen(words, cwd=home, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
            stack.callback(process.kill)
            pids.append(process.pid)
        cpu_s = lambda: sum(cpu_seconds(process) for pid in pids for process in process_tree(pid))
        endpoint = S3Endpoint("SeaweedFS", base, BUCKET, secret, cpu_s)
        _insist(endpoint, Request("PUT", ""))
        _insist(endpoint, Request("PUT", "ready", 100_000))
        if len({file.parent for file in directory.glob(f"*/{BUCKET}_*.dat") if file.stat().st_size > 100_000}) != len(commands):
            raise ClusterError("SeaweedFS did not store three replicas: use version 4.18")
        yield endpoint


def _remove_sockets(ports: range) -> None:
    for port in ports:  # SeaweedFS puts these outside its directory
        for path in Path("/tmp").glob(f"seaweedfs-*-grpc-{port}.sock"):
            path.unlink()
