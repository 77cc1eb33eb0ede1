"""The names, traits and rules of PostgreSQL that the fleet itself reads. databases/postgres/ runs the database."""
