"""A divided pipeline at more and more brokers."""
