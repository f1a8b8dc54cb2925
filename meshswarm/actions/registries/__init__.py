"""Resolve the tags of images to digests, and store logins, for programs that have a `Client`.

`pins` decides, `resolving` asks the nodes, and `logins` checks and stores logins. Nothing here
prints, or talks to a registry itself: the engines of nodes do that.
"""
