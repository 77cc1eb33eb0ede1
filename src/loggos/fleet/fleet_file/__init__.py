"""Reads a fleet file: the TOML in which a user describes services, tasks and queues.

reader.py     the file as a whole: `read_fleet_file` and `FleetFile`
workload.py   the keys of [service.NAME], [task.NAME] and [defaults], and their default values
section.py    one TOML table, whose errors name the file, the line and the key
values.py     amounts, durations, names, constraints and schedules, which the command line also accepts
"""
