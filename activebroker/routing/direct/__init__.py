"""A mesh of brokers."""
