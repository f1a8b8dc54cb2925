"""`meshswarm ps`, `top`, `exec` and `cp`."""
