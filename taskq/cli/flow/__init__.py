"""Commands that control when tasks run: schedules, limits, lanes and blocks."""
