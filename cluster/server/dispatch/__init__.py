"""Routes each accepted request to the code that answers it."""
