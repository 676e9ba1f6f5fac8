"""The worker command. `main` runs it, and its child processes import only `processes`."""
