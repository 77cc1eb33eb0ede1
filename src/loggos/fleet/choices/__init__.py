"""What an operator chose for an application, apart from its fleet file: counts, stops and maintenance mode."""
