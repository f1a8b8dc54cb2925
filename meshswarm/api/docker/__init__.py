"""Docker's API for a swarm, so that Docker's own clients can speak to a manager.

`routes` lists all endpoints. The modules for single endpoints build on `endpoint` (paths, versions,
queries and filters) and `bodies` (the JSON of requests and answers).
"""
