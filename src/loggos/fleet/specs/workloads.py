"""What a user asks the fleet to run: the specifications of services, tasks and queues, as they are stored on the log.

A record's defaults are zero values (base/table.py), so the defaults that users see are filled in when a fleet file is read.
"""

from __future__ import annotations

import re
from enum import IntEnum
from typing import Final

from loggos.base.table import Record

REMOVED_SUFFIX: Final = " (removed)"  # follows the name of a removed user in the revisions that borrowed its rights
TRIAL: Final = "trial-of-node-{node}"  # the task that ends an installation or a restart; it is stopped unless it has failed
RELEASE: Final = "release"  # within an application, the task that runs its release command
DEFAULT_QUEUE: Final = "default"
BUCKET_NAME: Final = re.compile(r"(?!.*\.\.|(\d+\.){3}\d+$)[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
READY_TCP: Final = "tcp"  # a replica is ready once its port accepts connections
RFC_2136: Final = "rfc2136"  # the DNS provider that stands for any name server with dynamic updates
STOP_SIGNALS: Final = ("SIGTERM", "SIGINT", "SIGQUIT", "SIGHUP", "SIGUSR1", "SIGUSR2", "SIGWINCH", "SIGKILL")

Pairs = tuple[tuple[str, str], ...]  # names and values, sorted by name
Ports = tuple[tuple[str, int], ...]  # names and TCP ports
Amounts = tuple[tuple[str, int], ...]  # "cpu_milli", "memory_mib" or "gpu_milli" and an amount, sorted by name


def scoped(application: str, name: str) -> str:
    """Return the cluster-wide name of an application's workload or secret. A fleet file allows no dot in a workload's name."""
    return f"{application}.{name}" if application else name


class Kind(IntEnum):
    """Whether a workload runs until it is stopped, or until its command exits."""

    SERVICE = 0
    TASK = 1


class Signal(IntEnum):
    """The measurement by which a service is scaled."""

    CPU = 0  # in thousandths of a core
    REQUESTS = 1  # in flight, as the proxies count them
    LAG = 2  # records that a consumer group has not yet committed
    OBJECTIVE = 3  # the replicas that hold the service's objective, so the target is 1
    BACKLOG = 4  # jobs that wait in the queues of the Redis that the service uses


class Autoscale(Record, frozen=True):
    """Keeps a service at `ceil(total demand / target)` replicas, between `replicas_min` and `replicas_max`."""

    signal: Signal
    target: int  # per replica, in the signal's unit
    replicas_min: int
    replicas_max: int
    group: str = ""  # the consumer group, for Signal.LAG
    down_after_ms: int = 0  # the count falls to the highest one that was needed within this time; 0 is five minutes
    queues: tuple[str, ...] = ()  # those that count for Signal.BACKLOG, or none for all

    def follows(self, queue: str) -> bool:
        """Return whether the jobs of a queue count. A name without "@DATABASE" stands for that name in every database."""
        is_named = queue in self.queues or queue.rpartition("@")[0] in self.queues
        return self.signal is Signal.BACKLOG and (is_named or not self.queues)


class Objective(Record, frozen=True):
    """What a service's visitors are promised. specs/goal.py fills in the defaults."""

    availability_ppm: int = 0  # the share of requests that must be good, in millionths, or 0 for the default
    latency_ms: int = 0  # within which a good request ends, or 0 if any time is good
    probe: str = ""  # a path that every node requests through its proxy


class Pinned(Record, frozen=True):
    """A stored build or environment (state/artifacts.py) from which a workload starts on one platform, whatever its variables."""

    kind: str
    platform: str
    sha256: str
    variables: tuple[str, ...] = ()  # the names of those on which it depended


class Code(Record, frozen=True):
    """The uploaded folder in which a workload runs. `archive` and `lock` are SHA-256 digests in hexadecimal."""

    archive: str
    lock: str = ""  # of the locked requirements in the archive, or "" if it has none
    rebuild: int = 0  # when a user last asked for another build of this archive, or 0
    pinned: tuple[Pinned, ...] = ()


class Layer(Record, frozen=True):
    """A compressed layer of a built image in Loggos files. `diff_id` is the digest of its content, also in hexadecimal."""

    sha256: str
    diff_id: str
    size_bytes: int


class Built(Record, frozen=True):
    """What an image from a Dockerfile consists of, and what it was made from."""

    layers: tuple[Layer, ...]
    inputs: str = ""  # a digest of the Dockerfile, its options and its context
    context: tuple[str, ...] = ()  # the digests of the context's parts, which are kept so that they are uploaded only once
    bases: Pairs = ()  # the images that the Dockerfile names, each with its digest
    rebuild: int = 0  # when its application was last applied with `--rebuild`, or 0; none of its steps is older


class ImageBuild(Record, frozen=True):
    """Marks a temporary task as the build of an image. The fields are those of fleet_file/dockerfile.py, and of `Built`."""

    dockerfile: str  # the digest of an archive with only that file
    context: tuple[str, ...]
    target: str = ""
    args: Pairs = ()
    secrets: Pairs = ()
    logins: Pairs = ()
    bases: Pairs = ()  # that are pinned
    rebuild: int = 0


class Image(Record, frozen=True):
    """An OCI image archive in Loggos files, with its SHA-256 digest at the time when it was submitted."""

    path: str
    sha256: str
    reference: str = ""  # with its digest, if it was pulled from a registry; a user's own archive has no further field
    platform: str = ""
    ports: tuple[int, ...] = ()  # that it exposes
    size_bytes: int = 0
    built: Built | None = None  # if it was built on the cluster; its "archive" is then only its configuration

    @property
    def archives(self) -> list[str]:
        """The digests of all of its stored files."""
        built = self.built or Built(())
        return [self.sha256, *(layer.sha256 for layer in built.layers), *built.context]


class SecretRef(Record, frozen=True):
    """A secret that a workload receives. The state machine replaces the version 0 by the current one."""

    name: str
    version: int = 0
    variable: str = ""  # the environment variable that also gets its value


class LabelConstraint(Record, frozen=True):
    """A requirement on a node's label. `test` is a value of the scheduler's `Match`, such as "=" or "in"."""

    label: str
    test: str
    values: tuple[str, ...] = ()


class Resources(Record, frozen=True):
    """What each task of a workload reserves. Memory and processes are also limits, whereas CPU is a weight."""

    cpu_milli: int
    memory_mib: int
    processes_max: int
    cpu_limit_milli: int = 0  # a quota, or 0 for none
    gpus: int = 0
    disk_mib: int = 0  # a limit that reserves nothing, or 0 for none


class Timing(Record, frozen=True):
    """How long each step in the life of a workload's tasks may take."""

    start_ms: int  # from the start of the command until it is ready; a revision that takes longer is reverted
    drain_ms: int  # for the proxies to finish their requests to a replica
    stop_ms: int  # from SIGTERM to SIGKILL
    replace_ms: int  # from the loss of a node's agent until its ordinary tasks are replaced
    lease_ms: int  # of an exclusive task
    run_ms: int = 0  # the longest run time of a batch task, or 0 for no limit
    healthy_ms: int = 0  # how long a replica must stay ready before a rollout counts it


class Session(Record, frozen=True):
    """Marks a temporary task as a command of `loggos fleet exec`, whose standard streams belong to a client."""

    workload: str  # whose environment and identity it has
    window: tuple[int, ...] = ()  # the rows and columns of its terminal, if it has one
    term: str = ""  # $TERM
    is_admin: bool = False  # on a database: it signs in as the superuser
    is_drill: bool = False  # it restores a copy of a database, and `workload` only names its identity
    copy_into: str = ""  # with `is_drill`: it recovers the database `workload`, and replaces the data of this one with the result


class Acme(Record, frozen=True):
    """The CA from which certificates are ordered. `ca` names a secret with the roots of its own HTTPS, or is empty."""

    email: str
    directory: str
    ca: str = ""


class ProxyTls(Record, frozen=True):
    """How the proxy serves HTTP and HTTPS together."""

    http_port: int
    https_port: int
    redirects: bool = False
    certificates: tuple[tuple[str, str], ...] = ()  # the secrets with each chain and its key
    acme: Acme | None = None


class ProxyDns(Record, frozen=True):
    """The names in a zone whose address records the cluster keeps. `credentials` names a secret."""

    provider: str
    zone: str
    names: tuple[str, ...]
    credentials: str
    ttl_s: int
    server: str = ""  # "host:port", for RFC_2136

    @property
    def spread_s(self) -> int:
        """How long the provider says that an accepted change can take to reach all its name servers, or 0."""
        return 60 if self.provider == "route53" else 0

    @property
    def withdrawal_s(self) -> int:
        """How long it takes to notice that a machine has gone, and to change the A and AAAA records of all names."""
        if self.provider == RFC_2136:
            return 15
        change_s = 20 if self.provider == "hetzner" else 5  # One of Hetzner's actions takes up to 17 s, and is polled.
        return 10 + 2 * change_s * len(self.names) + self.spread_s

    def covers(self, host: str) -> bool:
        """Return whether a host is among the names, or at any depth below one of their wildcards."""
        parents = [name.removeprefix("*") for name in self.names if name.startswith("*")]
        return host in self.names or host.endswith(tuple(parents))


class Postgres(Record, frozen=True):
    """Marks a service as a database, whose replicas are PostgreSQL instances under Patroni."""

    version: int = 0  # the major version, or 0 for the newest that is installed when the database is created
    settings: Pairs = ()
    extensions: tuple[str, ...] = ()
    retention_days: int = 0
    restore_from: str = ""  # the database from whose archive it is created
    restore_ms: int = 0
    is_upgraded: bool = False  # an agent has found `version` in its data, although an earlier revision named another


class Redis(Record, frozen=True):
    """Marks a service as a database, whose replicas are instances of Redis or Valkey."""

    settings: Pairs = ()
    may_lose_writes: bool = False  # the key `durable = false`

    @property
    def is_durable(self) -> bool:
        """Whether replies wait for the standbys, or for the disk of a single replica. A cache ignores this."""
        return not self.may_lose_writes


class LogRetention(Record, frozen=True):
    """For how long, and within how much space, each node keeps an application's output. logs/policy.py fills in the defaults."""

    keep_ms: int = 0
    size_mib: int = 0


class VolumeSpec(Record, frozen=True):
    """A directory that each replica of a service has on its node, and that outlives its tasks."""

    name: str
    size_mib: int = 0  # reserved on the node's disk
    path: str = ""  # at which a container has it
    is_backed_up: bool = False
    backup_command: tuple[str, ...] = ()  # makes it consistent before it is copied
    backup_paths: tuple[str, ...] = ()  # all that is copied, relative to the volume; empty for everything
    is_opted_out: bool = False  # its fleet file says `backup = false` (rules/volume_backups.py)
    owner: str = ""  # in `shared_volumes`: the service whose volume it is
    is_read_only: bool = False

    @property
    def variable(self) -> str:
        """The environment variable with its path."""
        return f"LOGGOS_VOLUME_{self.name.upper().replace('-', '_')}"


class Rate(Record, frozen=True):
    """One client may send a proxy `burst` requests at once, and `requests` in each `period_s` on average."""

    requests: int
    period_s: int
    burst: int


class WorkloadSpec(Record, frozen=True):
    """One revision of a service or batch task. The agent sets PORT for services, and for batch tasks with `needs_port`."""

    name: str
    kind: Kind
    command: tuple[str, ...]  # the program and its arguments; empty for an image's own
    resources: Resources
    timing: Timing
    count: int = 0  # the replicas of a service, or the tasks in each run of a batch task
    is_exclusive: bool = False  # a singleton, or a batch task whose runs must not overlap
    is_on_every_node: bool = False  # one replica on each node that meets the constraints; `count` is ignored
    code: Code | None = None
    image: Image | None = None
    environment: Pairs = ()
    secrets: tuple[SecretRef, ...] = ()
    roles: tuple[str, ...] = ()  # of each task's own user
    may_submit: bool = False  # its tasks may submit tasks, with the rights of the user who applied it
    port: int = 0  # a fixed port, or 0 for any free one
    needs_port: bool = False
    ready: str = ""  # an HTTP path, READY_TCP, or "" if a replica is ready once it has stayed up for a moment
    routes: tuple[str, ...] = ()  # what the proxy sends to the service (protocols/routes.py)
    policy: str = ""  # the proxy's balancing policy, or "" for its default
    autoscale: Autoscale | None = None
    queue: str = ""  # "" is DEFAULT_QUEUE
    priority: int = 0
    is_gang: bool = False  # all tasks of a run start together, or none does
    constraints: tuple[LabelConstraint, ...] = ()
    tolerates: tuple[str, ...] = ()
    spread: str = ""  # the label over whose values replicas are spread where possible, or "" for nodes
    cron: str = ""
    zone: str = ""  # of `cron`; "" is UTC
    retries: int = 0  # of a batch task that failed. One that was lost or evicted is retried regardless
    is_temporary: bool = False  # submitted by `loggos run` or `loggos job submit`, and dropped some time after it has ended
    parent: str = ""  # a batch workload whose end also stops this one
    is_run_as_submitter: bool = False  # its tasks have the name and all rights of the user who applied it, instead of `roles`
    application: str = ""  # its name and the names of its secrets are `scoped` by this
    inherits_secrets: bool = False  # it lists none, so it receives all of its application's that can be variables
    build: tuple[str, ...] = ()  # a command that changes the unpacked code before any task starts from it
    live: str = ""  # like `ready`, but a replica that fails this check is restarted
    stop_signal: str = ""  # such as "SIGQUIT"; "" is the image's, or SIGTERM
    image_port: int = 0  # the port that the image listens on, which is mapped to $PORT
    session: Session | None = None
    postgres: Postgres | None = None
    tls: ProxyTls | None = None  # only of the proxy
    body_bytes_max: int = 0  # of a request through the proxy, whose own specification has the default of this and the next
    silence_ms: int = 0  # how long such a request may pass without data
    streams_uploads: bool = False
    ports: tuple[str, ...] = ()  # the names of a service's ports besides $PORT, which a check may name, as in "api:/health"
    primary: str = ""  # a check; if it is set, the service's address leads only to the replica that passes it
    uses: tuple[str, ...] = ()  # the services whose addresses its tasks get
    bucket: str = ""  # its tasks get an S3 key for this bucket
    bucket_url: str = ""  # "scheme://host[:port]" at which the proxy serves the bucket
    volumes: tuple[VolumeSpec, ...] = ()  # sorted by name
    objective: Objective | None = None
    redis: Redis | None = None
    database_roles: Pairs = ()  # that a database has besides its owner, each with its access
    used_roles: Pairs = ()  # the databases among `uses` to which it signs in as such a role, each with that role
    surge: int = 0  # how many replicas a rollout replaces at a time; with 0, rules/overlap.py decides
    asset_folders: tuple[str, ...] = ()  # whose files a replica also gets from earlier releases, instead of the hashed ones
    drops_assets: bool = False  # a replica gets no files of earlier releases
    drill_query: str = ""  # that the restored copy of a database must pass
    build_variables: tuple[str, ...] | None = None  # on which `build` depends, or None for those that the code mentions
    logs: LogRetention | None = None  # of its whole application
    is_uncompressed: bool = False  # the proxy compresses none of its responses
    is_sticky: bool = False  # a cookie keeps each visitor on one replica
    rate: Rate | None = None
    redirected: tuple[str, ...] = ()  # the hosts that the proxy redirects to that of its route
    bucket_public: tuple[str, ...] = ()  # the key prefixes of its bucket that anyone may read; "" is all of it
    concurrency: int = 0  # the requests that each proxy sends to a replica at once, NO_CONCURRENCY_LIMIT, or 0 for automatic
    streams_responses: bool = False
    password: str = ""  # the name, within its application, of the secret that its visitors must know
    dns: ProxyDns | None = None  # only of the proxy
    follows_proxy: bool = False  # a singleton that runs on a node whose proxy serves, while there is one
    withheld: tuple[str, ...] = ()  # the secrets that it does not inherit (rules/supplied_variables.py)
    disposable: tuple[str, ...] = ()  # patterns for the files outside its volumes that may end with a replica
    has_public_wildcard: bool = False  # the prefixes in `bucket_public` that do not end with "/" were written with a "*"
    image_build: ImageBuild | None = None
    arguments: tuple[str, ...] | None = None  # in place of the image's CMD
    user: str = ""  # in place of the image's USER
    workdir: str = ""  # in place of the image's WORKDIR
    is_stdin_open: bool = False  # a container's standard input never ends
    build_inputs: tuple[str, ...] = ()  # patterns for the files on which `build` depends; none stands for all
    build_only: tuple[str, ...] = ()  # patterns for the files that only `build` needs
    ready_command: tuple[str, ...] = ()  # a check in place of `ready`
    live_command: tuple[str, ...] = ()  # in place of `live`
    shared_volumes: tuple[VolumeSpec, ...] = ()  # that other services own (rules/shared_volumes.py), sorted by name
    has_pool: bool = False  # the clients of this database also get a pooled address

    @property
    def archives(self) -> list[str]:
        """The digests of all stored files that it names."""
        found = [self.code.archive, *(pin.sha256 for pin in self.code.pinned)] if self.code else []
        found += self.image.archives if self.image else []
        return found + ([self.image_build.dockerfile, *self.image_build.context] if self.image_build else [])

    @property
    def mounts(self) -> tuple[VolumeSpec, ...]:
        """Its own volumes, and then those of other services."""
        return self.volumes + self.shared_volumes

    def has_volume(self, name: str) -> bool:
        """Return whether its replicas have a volume of this name."""
        return any(volume.name == name for volume in self.volumes)

    @property
    def bucket_host(self) -> str:
        """The host name in `bucket_url`, or ""."""
        return self.bucket_url.partition("://")[2].partition(":")[0]

    @property
    def claimed(self) -> tuple[str, ...]:
        """Its routes and its redirected hosts, which are owned alike."""
        return self.routes + self.redirected

    @property
    def proxied(self) -> tuple[str, ...]:
        """All routes that the proxy serves because of this workload: its own, and its bucket's."""
        return (*self.claimed, f"{self.bucket_host}/{self.bucket}") if self.bucket_url else self.claimed

    @property
    def acts_as(self) -> str:
        """The workload whose identity its tasks have."""
        return self.session.workload if self.session else self.name

    @property
    def borrows_rights(self) -> bool:
        """Whether the rights of its tasks depend on the user who applied it."""
        return self.acts_for_submitter or bool(self.bucket)

    @property
    def acts_for_submitter(self) -> bool:
        """Whether its tasks have rights of that user which the specification does not name."""
        return self.may_submit or self.is_run_as_submitter


class QueueSpec(Record, frozen=True):
    """A queue that shares the fleet with its siblings in proportion to `weight`. The fields are those of the scheduler's."""

    name: str
    weight: int
    guaranteed: Amounts = ()
    limit: Amounts = ()
    parent: str = ""
