"""Copy the last lines of failed tasks into the state, so that they outlive their hosts."""
