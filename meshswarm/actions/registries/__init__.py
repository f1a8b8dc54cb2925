"""Resolve the tags of images to digests, and store logins, for programs that have a `Client`.

`pins` decides, and `resolving` asks the nodes. `deploying` joins them for a deploy or an update,
and checks and stores logins. Only the engines of nodes talk to a registry.
"""
