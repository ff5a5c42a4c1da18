"""Parses cron expressions and calculates when schedules are due.

- `expression`: finds the local times that an expression matches.
- `due_times`: applies time zones and daylight saving time to those matches.
- `dialects`: translates the cron syntax of other tools.
- `schedules`: normalizes a schedule's timing, and warns about likely mistakes.
"""
