"""Bytes on limited links: a pipeline that places itself, beside placements by hand."""
