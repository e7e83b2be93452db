"""`map_batches`: a function that takes many events at once, as columns."""
