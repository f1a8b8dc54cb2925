"""Keep services on one node if they rely on sharing a host, as under `docker compose up`.

`finding` derives the ties from specs alone; the scheduler, `plan`, `why` and `simulate` all read
them. `groups` says where tied services have their data and tasks, and `choice` picks their node.
"""
