"""The dashboard: pages that the manager draws, and keeps current with server-sent events.

`rendering`, `buttons` and `stream` are the frame of every page, with `templates/base.html`,
`templates/parts.html` and `static/`. `routes` lists the pages.
"""
