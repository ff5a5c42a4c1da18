"""What a worker runs: the functions of an app, alone or in batches."""
