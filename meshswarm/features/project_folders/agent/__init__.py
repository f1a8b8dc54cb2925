"""Read and change the files of a folder's volume on its node."""
