"""Keep services together that count on running on one host, as they do with `docker compose up`.

`finding` derives the ties from specs alone; the scheduler, `plan`, `why` and `simulate` all read
them. `groups` says where tied services have their data and tasks, and `choice` picks their node.
"""
