"""Keep volumes on standby nodes: form their sets, choose the standbys, and decide takeovers."""
