"""The side of a task worker that runs user code: functions, middleware, hooks and `on_dead` handlers.

It follows the commands of a dispatcher from `_worker`, and reports what each attempt does.
"""
