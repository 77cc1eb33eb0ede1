"""The job ledger: a durable, append-only log of a job's progress, from which a stopped job is resumed.

This package holds its entries, the job state that they produce, and the backends that store them.
"""
