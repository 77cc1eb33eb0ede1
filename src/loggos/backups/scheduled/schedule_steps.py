"""The entry point of the child process that runs one step of a backup schedule. The code itself is in steps.py.

A node's background process, the monitor, starts this module with `python -m`. The module's name cannot change: after the package
is upgraded, the monitor of the earlier release keeps using that name until its node restarts.
"""

from loggos.backups.scheduled.steps import main
from loggos.host.process_role import show_role

if __name__ == "__main__":
    # This names the process in `ps` and `top`.
    show_role("backup")
    main()
