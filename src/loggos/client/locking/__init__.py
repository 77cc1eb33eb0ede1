"""A place in a queue of nodes, the turn that comes, and what is held then, on time and on proof."""
