"""Sends events once along the part of their way that several processes have in common."""
