"""What taskq is deployed with, and the programs that make these files."""
