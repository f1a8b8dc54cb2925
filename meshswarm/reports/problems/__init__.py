"""List what is wrong with a cluster. Every report filters and draws this one list.

`listing.problems_in` returns it, and `codes` has all kinds of problems. The other modules find the
problems of one part of the cluster, or fold the list.
"""
