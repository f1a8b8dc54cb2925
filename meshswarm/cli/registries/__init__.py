"""`meshswarm registry`, and the digests and logins that a deploy needs."""
