"""Name the usual address of an engine, for modules that must not load Docker's SDK."""

USUAL_SOCKET = "unix:///var/run/docker.sock"
