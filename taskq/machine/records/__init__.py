"""Keys and records of the ordered map, and containers that are built on it."""
