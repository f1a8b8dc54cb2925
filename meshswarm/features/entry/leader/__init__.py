"""Order and renew the certificates of the HTTP entry, and give them to the nodes that run it.

`keeper` runs on each manager. `acme_program` talks with the authority, in a process of its own.
"""
