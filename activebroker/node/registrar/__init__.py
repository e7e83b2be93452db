"""A directory that outlives any one broker: a node of its own, of which three brokers run
copies."""
