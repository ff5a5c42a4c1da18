"""Runs the code that surrounds every task.

- `hooks`, `around`: validate and call an app's hooks.
- `carry`: propagates context variables from the submitter to the task.
- `django`: refreshes Django's database connections.
- `sentry`: reports failures to Sentry.
"""
