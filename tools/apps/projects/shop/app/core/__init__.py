"""Orders, each with an upload and a mail."""
