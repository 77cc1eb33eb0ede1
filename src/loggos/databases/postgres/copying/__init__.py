"""`loggos db copy`, which replaces the data of a staging database with the masked data of another. worker.py has the steps."""
