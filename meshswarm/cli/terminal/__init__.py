"""Read arguments and write to the terminal: the options, tables and messages of all commands."""
