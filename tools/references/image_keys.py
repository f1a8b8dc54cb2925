"""The meanings of the JSON keys of images."""

IMAGE = {
    "name": "The name under which it was pushed; null until its first push has ended",
    "digest": "Its identity in the cluster",
    "reference": "What `image rm` takes: the name if it is current, or else the digest",
    "state": "`current`, `earlier`, `unused`, `incomplete`, `files`, `missing` or `unknown`",
    "stack": "The only stack for which the name holds; null for all stacks",
    "platform": "The system and architecture that it runs on",
    "size_bytes": "The size of its uncompressed layers",
    "layers": "The number of its layers",
    "pushed_at_ms": "When it was last pushed",
    "used_by": "The services and jobs that run it",
    "nodes": "The nodes to which it was pushed",
    "held_by": "The nodes that answer and have all of it, as layer files or in their engines",
}
