"""What an operator does with many tasks, page by page: search, count, actions, task names."""
