"""Open previews, and fit a project to run as one."""
