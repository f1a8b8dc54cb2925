"""The meanings of the JSON keys of `volume moves`."""

TRANSFER = {
    "id": "Id of the transfer, as in `events` and `cluster log`",
    "name": "The volume that the user named",
    "volumes": "All volumes that move together",
    "kind": "`move`, `restore`, or `backup` for one that stops the tasks",
    "from": "Node that had the volumes",
    "to": "Node that gets them",
    "phase": "`checking`, `stopping`, `copying`, `cleaning`, `done`, `undoing` or `failed`",
    "copied_bytes": "Bytes of the archives that have arrived",
    "total_bytes": "Size of the volumes on the disk before the move; null if unknown",
    "started": "When the transfer began",
    "message": "Its progress, why it failed, or a warning",
}
