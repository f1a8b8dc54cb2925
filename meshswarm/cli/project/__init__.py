"""The commands that people know from Compose, which mean the project of the working directory."""
