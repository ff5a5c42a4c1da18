"""The package in which Django looks for taskq's management commands."""
