"""Commands that say when tasks run: schedules, limits, lanes, blocks."""
