"""Keep the rows of git repositories, and of the stacks that follow them.

A pending commit becomes `deploying` in `store/handlers/stack_revisions.py`.
"""
