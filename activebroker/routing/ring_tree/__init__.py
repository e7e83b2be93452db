"""Rings of subscribers, each the root of a binary tree."""
