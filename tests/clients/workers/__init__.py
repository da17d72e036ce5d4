"""Black-box tests of the worker command. Each runs in both languages, with the same app from `programs/`."""
