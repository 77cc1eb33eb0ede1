"""The names and traits of Redis that the fleet itself reads. databases/redis/ runs the database."""
