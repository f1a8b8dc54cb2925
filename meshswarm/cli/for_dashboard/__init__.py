"""The command line as a child process of a manager, which runs it for the dashboard."""
