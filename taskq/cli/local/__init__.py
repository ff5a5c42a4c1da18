"""`taskq up`, `taskq dev` and `taskq demo`: whole clusters on this machine."""
