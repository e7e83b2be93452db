"""Runs the rules of `derive_each`: an index in front of one ordinary runner for each class."""
