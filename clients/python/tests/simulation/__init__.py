"""Runs a real worker among fakes, for the dispatcher's cases. The TypeScript tests have the same parts."""
