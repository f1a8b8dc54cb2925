"""Find rows in a view. Each module answers the questions of one topic."""
