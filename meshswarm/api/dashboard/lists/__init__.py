"""Describe the pages that consist of tables, which `templates/list.html` draws. Pure."""
