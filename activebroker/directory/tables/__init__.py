"""Lookup tables: which version each reader uses, and when a table is at its present end."""
