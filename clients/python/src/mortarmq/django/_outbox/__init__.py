"""The Django app that stores jobs as rows of their transactions, and sends them to the broker after the commit."""
