"""Integrations of taskq with Celery, Django, Pydantic AI and SQLAlchemy.

Each integration imports its own framework. `import taskq` imports none of them.
"""
