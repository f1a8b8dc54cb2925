"""`meshswarm.connect()`: the cluster for Python programs, with and without asyncio.

Each method calls an action. The client contexts are those of the command line.
"""
