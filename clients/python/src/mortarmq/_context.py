"""The context variables with which a job or a handler starts."""

import decimal
from contextvars import Context

_SENTRY_SCOPES = ("isolation_scope", "current_scope")


def empty_context() -> Context:
    """Has only the caller's `decimal` settings, without which results would change silently.

    A copy of the caller's context would share its objects. Libraries keep there what belongs to one thread, such as
    Flask's application context with its database session.
    """
    context = Context()
    context.run(decimal.setcontext, decimal.getcontext().copy())
    return context


def copy_for_job(shared: Context) -> Context:
    """The job gets `decimal` settings and Sentry scopes of its own, because programs change them in place."""
    context = shared.copy()
    context.run(_copy_decimal_settings)
    for variable, value in shared.items():
        if variable.name in _SENTRY_SCOPES and type(value).__module__ == "sentry_sdk.scope":
            context.run(variable.set, value.fork())
    return context


def flask_context(context: Context) -> object:
    """The application context that is pushed in it, or `None`."""
    return next((value for variable, value in context.items() if variable.name == "flask.app_ctx"), None)


def _copy_decimal_settings() -> None:
    decimal.setcontext(decimal.getcontext().copy())
