"""The search for programs with steps whose outcome an interruption changes."""
