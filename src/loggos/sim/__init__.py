"""The deterministic simulator.

- `environment/`: a virtual clock, and a network and disks that fail, all driven by one seed. It depends on no service.
- `checkers/`: pure functions that find violations in a recorded history.
- `scenarios/`: whole clusters under a workload and faults, and the command `loggos sim`, which runs many seeds.
"""
