"""The leader's regular duties, such as ending leases, and the runner that carries them out."""
