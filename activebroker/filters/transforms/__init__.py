"""Filters that apply a function to contents: `map`, `flat_map` and `map_batches`."""
