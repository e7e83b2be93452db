"""A derivation is a plan: `planner.py` makes its steps, and `deployment.py` starts them."""
