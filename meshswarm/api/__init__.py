"""The HTTP server of a manager: dashboard, metrics, and Docker's API for a swarm.

It reads the manager's view, and changes the cluster as a client does, with the rights of its
caller. It decides nothing about the cluster. `server` and `backend` load with every manager; the
other modules load with the first request.
"""
