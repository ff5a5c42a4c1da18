"""Converts protocol records and task arguments to the form in which users see them."""
