"""Write the state of a cluster to an encrypted file, and make a new cluster from it."""
