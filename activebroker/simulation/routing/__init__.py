"""Bare routers in virtual time, by thousands: seeds with checkers, and the figures of the
papers."""
