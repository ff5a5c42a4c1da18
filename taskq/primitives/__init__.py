"""Small general-purpose building blocks, such as serialization helpers and compiler hints."""
