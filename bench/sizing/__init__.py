"""What a task and a step cost in processor time, disk and memory: `python -m bench.sizing`."""
