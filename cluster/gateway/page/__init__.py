"""The server side of the web UI at `/`, in which people inspect and manage the cluster.

- `routes.py` receives the browser's requests.
- `files.py` serves the HTML, CSS and JavaScript in `files/`.
- `session.py` handles logins.
- `views.py` builds the data of each view, which the browser polls every two seconds. The two
  largest views are in `task.py` and `failures.py`.
- `survey.py` builds the cluster summary that is shown above every view.
- `stopped.py` finds stopped workflows, and `deliveries.py` tells webhooks from the user's tasks.
- `search.py` searches for tasks, and counts them.
- `actions.py` lists the actions that a user can confirm, and carries out those on tasks. The others
  are in `sending.py` and `controls.py`, and what they share is in `acting.py`.
- `asking.py` sends queries to the node, and caches the results.

The user guide is `docs/operations/web-ui.md`.
"""
