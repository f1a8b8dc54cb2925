"""Tell a deploy which host has data at a path, so that its service starts there.

Once a task has used a path, the core binds its slot as for a volume (`control.volumes`).
"""
