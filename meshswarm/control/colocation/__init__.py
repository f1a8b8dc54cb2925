"""Keep services on one node if they rely on sharing a host, as under `docker compose up`.

`finding` derives co-location from specs alone; the scheduler, `plan`, `why` and `simulate` all read
it. `groups` says where such services have their data and tasks, and `choice` picks their node.
"""
