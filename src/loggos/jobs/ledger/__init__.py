"""The job ledger, a durable record of a job's progress: its entries, the state that they produce, and the backends that store
them.
"""
