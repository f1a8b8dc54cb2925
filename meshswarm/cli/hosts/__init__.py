"""`meshswarm install`, `uninstall`, `cluster create`, `cluster upgrade` and `node add`."""
