"""Reads what a source has now, without a fabric, in splits that several processes can share."""
