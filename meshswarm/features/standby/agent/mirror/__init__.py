"""Run the mirror process, the shell around `features.standby.mirror`, and drive it from the node.

The node imports `client` and `messages`. All other modules run in the process, which has locked
memory, so they import little.
"""
