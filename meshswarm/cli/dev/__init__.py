"""`meshswarm dev`: a cluster of several nodes on this host, to try meshswarm and its failures.

*Invariants:* each node is started like on any host (`node start --config`), as a process of its own
that ends with its supervisor, however the supervisor ends. `dev stop` ends everything that was
started, and so does Ctrl-C in the foreground. The data directory alone identifies the cluster.

Reading order: the package `meshswarm.dev` (files and processes of the nodes), `live` (the view),
`run` (the start, and control from another terminal), `commands`.
Deliberately absent: automatic restarts. A killed node stays down until `dev start`.
"""
