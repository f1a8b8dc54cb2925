"""The programs that a manager runs in child processes, which have limits and can be killed."""
