"""`meshswarm node`, and the commands that set up a host or spread tasks over hosts."""
