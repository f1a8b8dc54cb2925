"""Keep volumes on standby nodes: form their groups, choose the standbys, and decide takeovers."""
