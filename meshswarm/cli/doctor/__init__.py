"""`meshswarm doctor`: gather facts about a host and a cluster, and judge them.

`gather_host` collects this host's facts, and `actions.doctor` does the rest. Each question ends
within a time limit, so that nothing can hang. This package changes nothing.
"""
