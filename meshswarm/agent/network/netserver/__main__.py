"""Start a netserver in a session of its own, print its process id, and end.

The arguments are the agent's data directory, the resolver's port, and two descriptors: the
listening socket for requests, and the connection with the first request.
"""

import os
import sys


def main() -> None:
    """Fork, so that the netserver is not a child that the agent would have to reap."""
    data_dir, *numbers = sys.argv[1:]
    if pid := os.fork():
        os.write(1, b"%d\n" % pid)
        os._exit(0)
    os.setsid()
    os.dup2(2, 1)  # the agent reads standard output until its end

    from meshswarm.agent.network.netserver import server

    server.run(data_dir, *map(int, numbers))


if __name__ == "__main__":
    main()
