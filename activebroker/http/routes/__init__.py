"""Each module has the `router` of some routes."""
