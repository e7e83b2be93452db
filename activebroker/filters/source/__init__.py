"""Filters as source code, which a small device runs under any version of Python.

A small device has no pickler, and its Python may not run the bytecode in an envelope. So it gets a
*program*: JSON with the source of the filter's functions, and its classes and constants as values.
State and output return as JSON too, and reading them calls no function that the text names.

A device does only what is sure to equal a broker's run. In any other case it hands the filter back,
and the broker gets the event.

Read `runner.py` first, which runs the program of a filter or a map. `definitions.py` builds its
functions and classes, `values.py` encodes values, and `contents.py` converts events. `panes.py`
runs the program of a window, and `chain.py` those of several steps. `shipping/source_program.py`
writes a program where the step is derived, and `runners/loans.py` is the broker's side.
"""
