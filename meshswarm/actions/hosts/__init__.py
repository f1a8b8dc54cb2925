"""Install, join, upgrade and uninstall hosts, on this machine or over the user's own `ssh`.

All of these work in the same way. `facts` looks at a host. `health` and `steps` turn the facts into
refusals and a plan, as pure functions. `host` runs the plan's steps through a `shell`. A step can
be repeated, and a plan leaves out what is done, so the same command continues after any failure.
"""
