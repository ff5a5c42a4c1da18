"""Cron expressions: what they match, how other tools write them, and how they are misread."""
