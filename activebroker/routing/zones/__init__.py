"""Zones with gateways (CERI)."""
