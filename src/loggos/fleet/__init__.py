"""The fleet: runs services and tasks on the cluster's nodes. docs/internals/safety-rules.md has its rules, from F1 on.

A specification passes through these packages:

    fleet_file/    reads a fleet file into the records of specs/
    api/           checks the specification on any node, and proposes a command of state/
    machine/       applies the command to the tables of state/ on every node, by the rules of rules/
    controller/    decides on the leader which tasks should exist
    placement/     decides on one agent where pending tasks go, with the library in scheduler/
    agent/         makes each node's tasks match the tables
    runner/        starts and limits the processes, and outlives the node

docs/internals/architecture.md describes the other packages, and pyproject.toml has the order in which they import each other.
"""
