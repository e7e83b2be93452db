"""Pickles users' classes and functions, so that another process or a later release can load them.

A broker has the installed packages, but not the user's script, notebook or modules. The user's own
code therefore travels by value, with cloudpickle, and installed code by name; `origins.py` tells
the two apart. Pickles are also stored, so they name the runtime's own classes by `stable_names.py`,
which keeps them valid when a file moves.

Read `pickler.py` first: it has `dumps`, `loads` and their rules. The other files solve one problem
each:

- `imports.py`, `modules.py`: a module that a function imports when it runs is shipped as source,
  and runs outside `sys.modules`.
- `sources.py`, `generated.py`: code carries its source, which another Python compiles.
- `files.py`, `package_data.py`, `file_cache.py`: a filter's files are named by their content, and
  copied to where it runs.
- `decorators.py`, `enums.py`, `event_classes.py`: objects that cloudpickle cannot rebuild.
- `namespace.py`: a filter's state refers to the user's classes by name, so that the state outlasts
  an upgrade of the code.
- `identity.py`: pickles differ from run to run, so filters are compared by a canonical digest.
- `definitions.py`: a notebook may have several event classes of one name.
"""
