"""Commands that run a whole cluster on this machine: `taskq up`, `taskq dev` and `taskq demo`."""
