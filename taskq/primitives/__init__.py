"""Small building blocks that know nothing of tasks: packing, exact types, compiler hints."""
