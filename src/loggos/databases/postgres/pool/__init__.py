"""The pooled address of a database: a PgBouncer on each node whose tasks use it (docs/decisions/pools.md)."""
