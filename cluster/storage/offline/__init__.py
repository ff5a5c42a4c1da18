"""Work on the data folder of a stopped node: inspection, repair and restore."""
