"""Runs a project's working copy in the terminal, for `loggos fleet local` (docs/decisions/packaging.md).

    cluster.py    the project's own node, which runs for as long as a command needs it
    stand_ins.py  what is deployed there: the databases, and an idle task in place of each process
    variables.py  turns a stand-in's variables into those of its process
    processes.py  starts the processes, prints their output, and restarts them
    edits.py      notices that a source file has changed

A process takes its stand-in's port and variables. So addresses, routes, volumes and buckets work as they do in a cluster.
"""
