"""What locks, semaphores and elections share: their znodes, waiting in line, detecting a lost lock, and fenced writes."""
