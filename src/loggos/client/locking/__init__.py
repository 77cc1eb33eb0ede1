"""The machinery that lock-like recipes share: lock nodes, waiting in their queue, detecting a lost lock, and fenced writes."""
