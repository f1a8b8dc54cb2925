"""Answer clients, and check what each of them may do."""
