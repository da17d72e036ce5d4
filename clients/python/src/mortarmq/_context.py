"""The context variables with which a job or a handler starts."""

import decimal
from contextvars import Context


def empty_context() -> Context:
    """Has only the caller's `decimal` settings, without which results would change silently.

    A copy of the caller's context would share its objects. Libraries keep there what belongs to one thread, such as
    Flask's application context with its database session.
    """
    context = Context()
    context.run(decimal.setcontext, decimal.getcontext().copy())
    return context


def copy_for_job(shared: Context) -> Context:
    """The job gets `decimal` settings of its own, because programs change them in place."""
    context = shared.copy()
    context.run(_copy_decimal_settings)
    return context


def _copy_decimal_settings() -> None:
    decimal.setcontext(decimal.getcontext().copy())
