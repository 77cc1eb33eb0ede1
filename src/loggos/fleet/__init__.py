"""The fleet: runs services and tasks on the cluster's nodes. docs/internals/safety-rules.md has its rules, from F1 on.

What users ask for:

    fleet_file/        reads a fleet file into the records of workloads.py
    code/, images/     pack a folder and build its environment; unpack an OCI image
    managed/           the interface of the services that Loggos operates itself, such as postgres/ and proxy/
    export/            writes the same workloads as Kubernetes manifests

What the cluster decides, without I/O:

    state_machine.py   the tables on the log, changed by commands.py through handlers/
    controller/        on the leader: which tasks should exist, through rollouts, retries and lost nodes
    placement/         on one agent: where pending tasks go, by the library in scheduler/
    autoscaling.py     how many replicas a service needs

What each node does:

    agent/, api/       make the node's tasks match the tables, and serve clients
    runner/            starts and limits processes, and outlives the node
    relay/             serves the stable addresses of the services that tasks use
    secrets/           secrets, and each task's credentials
    volumes/           the directories that outlive tasks
    history/           samples what the node and its tasks use
    measure/           finds the load that a replica can take
    objectives/        probes the services, and judges their requests against their objectives

scheduler/ needs no cluster, and whatif/ replays a recorded trace with it.
"""
