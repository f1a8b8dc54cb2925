"""Read the text of a project's files into one tree: YAML, variables and merging."""
