"""Say what a client without the role `admin` may put into a spec, and what it may read.

`clashes` and `volume_changes` hold for every client, and for the leader's own rollbacks.
`store.command_access` applies the others on a manager, before a command is proposed. No rule is
part of `store.apply`, because the result of a command in the log may never change.
"""
