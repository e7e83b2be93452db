"""What a fabric needs of Spark: sessions, places, and filters in jobs. `spark` lies above it."""
