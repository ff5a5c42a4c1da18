"""Loads and calls the Python function of a task. Workers and the test broker use this package.

- `target`, `main_module`, `django_setup`: find and import the function.
- `function`: decodes the arguments, calls the function and encodes its result.
- `context`, `output`: provide `current_task()` and its output stream.
- `interruption`: stops a running function.
- `rules`, `failure`: decide whether to retry after an exception, and format the error.
- `encryption`: encrypts and decrypts a task's data.
- `hooks`: runs an app's hooks around the call.
"""
