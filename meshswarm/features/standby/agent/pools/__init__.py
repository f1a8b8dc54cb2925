"""What all kinds of volume pool share: their volumes, their retained data and their health."""
