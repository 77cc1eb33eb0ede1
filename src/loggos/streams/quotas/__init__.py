"""Client quotas: their limits, and the throttling of clients that exceed them."""
