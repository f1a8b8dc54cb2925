"""Mirror a volume group's image from its primary to its standbys, as a state machine without I/O.

Begin with `interface.py` and `core.py`. `primary.py` and `standby.py` are the two ends of a link,
`catch_up.py` brings a copy in sync, and `frames.py` has the encodings. The protocol is described in
`docs/internals/mirror.md`.

*Invariants:* A flush is answered only when it is durable on the primary, and on every standby that
the log names or could still name as synchronous. A standby changes its image only in the primary's
order, or replaces it with a complete copy. A node never acts on a word of the log that is older
than its record.

The package has no clocks, sockets, disks or keys. It imports only light modules, because it runs in
a process whose memory is locked.
"""
