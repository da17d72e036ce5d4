"""The side of a worker that talks to the broker. It imports nothing from `tasks`.

The dispatcher holds all leases and decides everything, but runs no user code. Its lanes make the requests. A runner
runs the jobs that it is sent, and reports what they do. `TaskWorker` and the plain workers have one runner in their own
process, and the worker command has one in each child process.
"""
