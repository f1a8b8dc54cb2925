"""Keep the rows of git repositories, and of the stacks that follow them."""
