"""The fleet's state machine, whose handlers apply the commands of state/ to its tables."""
