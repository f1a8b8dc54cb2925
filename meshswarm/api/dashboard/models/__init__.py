"""What the pages show, as pure functions of a view. They know nothing of HTML or of the caller.

`survey` looks at each service once, and all pages share the result.
"""
