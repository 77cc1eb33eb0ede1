"""Apache Iceberg tables in Loggos files, and the sink that copies a topic into one.

pointers, summary     which tables exist and what they hold; these modules need neither pyiceberg nor pyarrow
catalog, file_io      pyiceberg's access to the tables
snapshots             the schema and the data files of a snapshot, for a query engine
"""
