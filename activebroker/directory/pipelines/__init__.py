"""Pipelines: `applier.py` carries out a revision, and `cutover.py` changes its filters together."""
