"""Resolve the tags of images to digests, and store logins, for programs that have a `Client`.

`pins` decides, `resolving` asks the nodes, `logins` checks and stores logins, and `deploying`
joins them for a deploy or an update. Only the engines of nodes talk to a registry.
"""
