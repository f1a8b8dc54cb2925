"""Start a netserver in a session of its own, print its process id, and end.

The arguments are the agent's data directory, the resolver's port, and two descriptors: the
listening socket for requests, and the connection with the first request.
"""

import os
import sys
from importlib import import_module
from pathlib import Path

from meshswarm.agent.network.netserver import directory, server
from meshswarm.agent.network.netserver.directory import Directory
from meshswarm.formats import codec
from meshswarm.network.served import Served


def main() -> None:
    """Fork, so that the netserver is not a child that the agent would have to reap."""
    data_dir, *numbers = sys.argv[1:]
    if Directory(Path(data_dir)).running_release() is not None:
        # Its predecessor ends once the process id is printed, so load all that serving needs first.
        import_module("meshswarm.agent.network.netserver.resolver")
        codec.decode(directory.encode_served(Served()), Served)
    if pid := os.fork():
        os.write(1, b"%d\n" % pid)
        os._exit(0)
    os.setsid()
    os.dup2(2, 1)  # the agent reads standard output until its end

    server.run(data_dir, *map(int, numbers))


if __name__ == "__main__":
    main()
