"""`meshswarm git`: the repositories that the cluster follows."""
