"""The exceptions to the tidy rules, each with its reason. An entry that nothing needs any more fails, so the tables only shrink.

Keys are (path, qualified function name); the name is "" for module level. A path alone names a whole file.
"""

from __future__ import annotations

# The longest function that exists. It may only go down; `dev.py test-full` fails when it is not tight.
LONGEST_FUNCTION_LINES = 62

LONG_FILES: dict[str, str] = {}

LONG_FUNCTIONS: dict[tuple[str, str], str] = {}

# The files outside the state machines that ask about the level of an old journal or backup.
OLD_LEVELS: dict[str, str] = {
    "src/loggos/node/state_machine_registry.py": "applies each batch by the rules of its level",
    "src/loggos/streams/disaster_recovery.py": "edits the state of a backup, which has the level at which it was taken",
}

# The files that decide by the text of an error, each with whose text that is.
ERROR_TEXTS: dict[str, str] = {
    "src/loggos/analytics/decoding/formats/registry.py": "OpenSSL's",
    "src/loggos/analytics/sql/session.py": "DuckDB's",
    "src/loggos/backups/stores/store_s3.py": "OpenSSL's",
    "src/loggos/backups/stores/store_sftp.py": "an SFTP server's",
    "src/loggos/client/connection/session.py": "kazoo's",
    "src/loggos/client/files/errors.py": "Hadoop's, which WebHDFS gives no code",
    "src/loggos/client/fleet/api.py": "the C library's",
    "src/loggos/client/resolver/target.py": "any: it looks for the user's own address, so as not to name it twice",
    "src/loggos/databases/api/activity.py": "PostgreSQL's",
    "src/loggos/databases/postgres/needs.py": "PostgreSQL's",
    "src/loggos/databases/postgres/archive/recovery.py": "PostgreSQL's",
    "src/loggos/databases/postgres/rotation.py": "PostgreSQL's and Patroni's",
    "src/loggos/databases/redis/status.py": "Redis's",
    "src/loggos/fleet/images/buildah.py": "buildah's",
    "src/loggos/host/secure_network.py": "OpenSSL's",
    "src/loggos/base/ssh/process.py": "OpenSSH's",
    "src/loggos/planner/advise/requirements.py": "msgspec's",
    "src/loggos/planner/observe/jsonfile.py": "msgspec's",
    "src/loggos/protocols/api/released_errors.py": "that of released nodes, agents and runners",
    "src/loggos/tour/scarcity_checks.py": "ours: the tour checks what an owner reads, as a test does",
}

# Supervision, and code that is not ours (user mappers, third-party decoders): nowhere else.
BROAD_EXCEPTS: dict[tuple[str, str], str] = {
    ("bench/sites/__main__.py", "Run.recording_failure"): "printed and reported; the other measurements continue",
    ("src/loggos/bench/headline/run.py", "_Runner._isolated"): "reported as a problem of that row, so that the others survive",
    ("src/loggos/analytics/decoding/formats/registry.py", "Registry._fetch"): "raised again as a FormatError",
    ("src/loggos/databases/postgres/archive/uploader.py", "Uploader._serve"): "PostgreSQL logs it and tries again",
    ("src/loggos/backups/offsite/steps.py", "carry_out"): "reported as the failure of the task; then the process ends",
    ("src/loggos/backups/scheduled/steps.py", "main"): "reported as the failure of the step; then the process ends",
    ("src/loggos/fleet/agent/messages.py", "AgentMessages._handle"): "logged, and reported to the agent that asked",
    ("src/loggos/deployment/workloads/destruction.py", "Destroyer._take_step"): "logged, stored as its failure, and tried again",
    ("src/loggos/operations/monitor/process.py", "DutyThread.run"): "supervision: logged, listed as a problem, and run again",
    ("src/loggos/operations/monitor/process.py", "main"): "logged without secrets; then the process ends",
    ("src/loggos/proxy/dns/provider_process.py", "main"): "any DNS provider's client: its error is listed as a problem",
    ("src/loggos/operations/checks/duty.py", "SlowCheck.run"): "supervision: logged, and listed as a problem if it lasts",
    ("src/loggos/server/runtime/problem_checks.py", "ProblemChecks._guarded"): "supervision: logged, and listed as a problem",
    ("src/loggos/console/overview/page.py", "run_check"): "supervision: logged, and shown as something that was not checked",
    ("src/loggos/backups/stores/store.py", "_opening"): "any fsspec package: its error is shown as one line",
    ("src/loggos/backups/stores/store.py", "Store._attempt"): "the same, for reading and writing",
    ("src/loggos/backups/stores/transfers.py", "Transfer._run"): "raised again in the thread that takes the result",
    ("src/loggos/operations/alerts/outbox.py", "start_delivery.send"): "the same",
    ("src/loggos/operations/alerts/delivery.py", "_main"): "any of Apprise's plugins: reported as a failed delivery",
    (
        "src/loggos/balance/pool/retries.py",
        "AsyncCall._try",
    ): "the caller's function: its error is judged, and raised if it is the last",
    ("src/loggos/balance/pool/retries.py", "_try_in_thread"): "the same, in a thread",
    ("src/loggos/host/tls.py", "TlsConnection._deliver_all"): "a transport: it logs a protocol's error and closes the connection",
    (
        "src/loggos/balance/pool/maintenance.py",
        "PoolMaintenance._keep_polling",
    ): "the user's source: whatever it raises, known members stay",
    ("src/loggos/balance/pool/maintenance.py", "PoolMaintenance._keep_watching"): "the same, for a source that is watched",
    (
        "src/loggos/balance/pool/maintenance.py",
        "PoolMaintenance._probe_one",
    ): "the user's probe: without a report the choice continues",
    (
        "src/loggos/client/locking/watchdog.py",
        "LockWatchdog._run_callbacks",
    ): "the user's callbacks: other locks are still looked after",
    ("src/loggos/client/fleet/service.py", "Watcher.poll"): "supervision: what fails is reported to the follower, and repeated",
    ("src/loggos/base/run_ahead.py", "start_in_thread.run"): "raised again in the thread that waits",
    ("src/loggos/base/run_ahead.py", "change_all"): "the first is raised again once the changes under way have ended",
    ("src/loggos/client/files/transfers.py", "_Running.run"): "raised again in the thread that waits",
    ("src/loggos/cli/proxy_process.py", "RouterFollower._in_loop.call"): "the error is raised again in the watcher's thread",
    ("src/loggos/files/s3/router.py", "S3Server.handle"): "supervision: what fails is answered with 500, and reported",
    ("src/loggos/files/webhdfs/router.py", "WebHdfsServer.handle"): "supervision: what fails is answered with 500, and reported",
    ("src/loggos/jobs/attempt.py", "Attempt.run"): "the user's job: what it raises fails the attempt, with record and traceback",
    ("src/loggos/jobs/steps/functions.py", "_FunctionTask._call_guarded"): "the same, for a record that may be skipped",
    ("src/loggos/jobs/replay.py", "replay_task"): "the same, to show or to debug it",
    ("src/loggos/jobs/loader.py", "_run_file"): "the user's file: what it raises is shown",
    ("src/loggos/jobs/engines/dask.py", "DaskEngine._result"): "whatever Dask raises fails the attempt",
    ("src/loggos/node/replica.py", "Replica.peer_frame"): "supervision: a transport would only log it; the node stops",
    ("src/loggos/node/replica.py", "Replica._turn"): "supervision: a turn that fails leaves an unknown state, and stops the node",
    (
        "src/loggos/streams/kafka/server.py",
        "KafkaServer.dispatch",
    ): "supervision: what fails ends its client's connection, reported",
    ("src/loggos/streams/kafka/server.py", "KafkaServer._call_async_handler"): "the same, for an answer that takes time",
    ("src/loggos/streams/kafka/secure_server.py", "SecureKafkaServer._answer_raw_token"): "the same, for a bare SASL message",
    ("src/loggos/coordination/zookeeper/secured.py", "SecuredConnection._fail_slowly"): "the same, for a ZooKeeper sign-in",
    ("src/loggos/files/http.py", "HttpConnection._serve"): "the same, for a response that is being sent",
    ("src/loggos/node/http_server.py", "_Connection._respond_later"): "supervision: what fails is answered with 500, logged",
    ("src/loggos/console/workers.py", "Workers._work"): "the future raises the error in the page that waits for it",
    ("src/loggos/backups/capture/source.py", "BackupSource._respond"): "supervision: a read that fails is refused, and logged",
    ("src/loggos/server/erasure/worker.py", "ErasureWorker._run"): "supervision: a failed step makes the erasure incomplete",
    (
        "src/loggos/sim/environment/loop.py",
        "_close_quietly",
    ): "closes what a crashed host left; what it raises comes after its death",
    (
        "src/loggos/sim/environment/transport.py",
        "SimTransport._call",
    ): "supervision: an error in a protocol ends its connection, reported",
}

# The implementations of the Spawner port, and what runs beneath it.
BARE_TASKS: dict[tuple[str, str], str] = {
    ("src/loggos/fleet/relay/tunnel.py", "Tunnel._start"): "its caller's TaskGroup supervises it",
    (
        "src/loggos/bench/relay.py",
        "RelayedConnection.connection_made",
    ): "a helper process of the benchmark; the link holds its task",
    ("src/loggos/balance/pool/background.py", "BackgroundLoop._spawn"): "a pool lives in its user's loop, and reports its tasks",
    ("src/loggos/fleet/relay/__main__.py", "Relay._accept"): "in a TaskGroup, whose failure ends the process",
    ("src/loggos/fleet/relay/__main__.py", "Relay.follow"): "the same",
    ("src/loggos/fleet/relay/service.py", "Service.update"): "the same",
    ("src/loggos/host/environment.py", "HostSpawner.spawn"): "the Spawner port itself, real",
    (
        "src/loggos/sim/environment/hosts.py",
        "SimEnvironment.run",
    ): "the root task of a simulation: its caller gets its error",
    ("src/loggos/sim/environment/hosts.py", "_IncarnationSpawner.spawn"): "the Spawner port itself, simulated",
}

# Folders and files of src whose job is to talk to a person.
PRINTS: dict[str, str] = {
    "src/loggos/bench/": "what `loggos bench` shows, and what its helper processes tell their parent",
    "src/loggos/sim/scenarios/main.py": "what `loggos sim` shows",
    "src/loggos/sim/scenarios/progress.py": "how far `loggos sim` is",
    "src/loggos/machines/node_process.py": "why a node without a parent process has failed",
    "src/loggos/databases/postgres/clients.py": "a session's program, whose output the command line shows",
    "src/loggos/cli/": "the command line: its output is what it is for",
}

# Dialect words that a released program or stored data depends on, as (path, word).
DIALECT: dict[tuple[str, str], str] = {
    ("CHANGELOG.md", "mended"): "the former name of a metric",
    ("CHANGELOG.md", "told"): "the former name of an argument",
    ("src/loggos/machines/node_process.py", "mend"): "the key of a hint in node.log",
    ("src/loggos/node/startup.py", "mend"): "the same",
    ("src/loggos/sim/environment/nemesis.py", "mend"): "a key in saved fault schedules",
    ("src/loggos/node/wire.py", "founding"): "a key of the peer protocol",
    ("src/loggos/storage/identity.py", "founding"): "a key of identity.json",
    ("docs/internals/glossary.md", "founding"): "explains that key",
    ("tests/node/test_cluster_identity.py", "mend"): "the key of a hint in node.log",
    ("tests/node/test_startup.py", "mend"): "the same",
    ("tests/node/test_wire.py", "founding"): "a key of the peer protocol",
    ("tests/node/test_startup.py", "founding"): "a key of identity.json",
    ("tests/storage/test_identity.py", "founding"): "the same",
    ("tests/storage/test_survivors.py", "founding"): "the same",
}

# Imports inside a function that close a cycle, as (importer, imported).
IMPORT_CYCLES: dict[tuple[str, str], str] = {
    ("loggos.server.services.base", "loggos.server.data_process"): "a service names its process, which loads on demand",
}
