"""Compare the writable folders of a project with their volumes, and send the edits."""
