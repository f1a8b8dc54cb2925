"""`meshswarm registry`, and the options of other commands for digests and logins."""
