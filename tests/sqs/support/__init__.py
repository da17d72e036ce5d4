"""Clients and helpers that the SQS tests share."""
