"""The composition root. It builds a node from the log, the services and an environment, and is the only layer that knows them
all.
"""
