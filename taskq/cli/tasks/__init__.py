"""Commands that find, show and modify tasks."""
