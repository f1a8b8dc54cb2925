"""Talk to a Docker engine: connections, calls, streams and errors."""
