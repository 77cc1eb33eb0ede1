"""Runs backup schedules: the monitor's duty, the program that runs each step, and the client that manages them."""
