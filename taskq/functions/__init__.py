"""A task's function: how it is found, called and interrupted, and how its values travel."""
