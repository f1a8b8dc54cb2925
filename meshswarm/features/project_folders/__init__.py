"""Bring the user's edits of a writable project folder into the volume that stands for it.

A deploy compares three states: the folder as it was last sent, the folder now, and the volume.
The cluster keeps the sent versions, and the volume has the id of its version as its *mark*. So a
volume that was restored, moved or taken over says itself what it lacks. `actions.folders` leads
the comparison; the first filling of a volume is left to the runtime.
"""
