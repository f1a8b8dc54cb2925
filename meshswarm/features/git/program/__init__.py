"""Run the programs `git` and `ssh` on the leader, with limits, and put their failures into words.

Nothing here knows the state of the cluster, or decides when to fetch.
"""
