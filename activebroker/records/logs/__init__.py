"""Text logs: lines whose fields a pattern or a ready format finds."""
