"""Turn Compose text into a `StackSpec`, and report all errors at once with file and line.

Top-down: `load` is the entry point. `project` finds the files. `source` makes one tree of them,
whose nodes know their lines. `attributes.table` lists every attribute: those that work, and those
that do not, with the reason. `convert` turns the checked tree into the model, and `resolved` into
the form that `compose config` prints. `diagnostics` collects errors and warnings.

*Invariants:* a value means what it means to the official Compose binary, or it is an error. Nothing
is dropped silently. For any input, the only exceptions are `Invalid` and `NotFound`.

Deliberately absent: reading files (the caller passes `read` and `look`), and knowledge of the
cluster.
"""
