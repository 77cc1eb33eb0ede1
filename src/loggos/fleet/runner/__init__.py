"""The runner: a process that starts tasks, enforces their limits and outlives its node. It uses only the standard library.

    agent --(protocol.py)--> runner (server.py, supervisor.py) --fork--> one shim per task (shim.py) --> the task's processes

The runner and its shims are single-threaded, sleep until something happens, and import all their modules at start, because the
package may be upgraded while they run. `client.py` is the agent's side, and `interface.py` is what the two agree on.
"""
