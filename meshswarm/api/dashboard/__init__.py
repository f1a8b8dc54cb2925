"""The dashboard: pages that the manager draws, and keeps current with server-sent events.

`rendering`, `buttons` and `stream` are the frame of every page, with `templates/base.html`,
`templates/parts.html` and `static/`. `routes` lists the pages. `models` says what the live pages
show, `drawing` turns that into HTML, and `live` does so once for all browsers.
"""
