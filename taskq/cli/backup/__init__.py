"""`taskq backup`: takes, lists, checks and restores backups."""
