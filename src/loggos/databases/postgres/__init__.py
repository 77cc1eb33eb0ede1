"""Databases: PostgreSQL under Patroni, with an archive that Barman keeps."""
