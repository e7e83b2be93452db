"""The parts of `activebroker run`: a fabric in this process, with sources, a filter and a sink."""
