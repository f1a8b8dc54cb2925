"""The content of the pages, as pure functions of a view. They know neither HTML nor the caller.

`survey` looks at each service once, and all pages share the result.
"""
