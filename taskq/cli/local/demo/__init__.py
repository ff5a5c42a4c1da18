"""The command `taskq demo` and its workload."""
