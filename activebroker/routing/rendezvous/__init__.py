"""A tree for each event type, on an overlay like Pastry (Hermes)."""
