"""The command line. `main.py` lists the commands, and `exit_codes.py` defines their exit codes and shared error messages."""
