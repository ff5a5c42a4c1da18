"""taskq inside other frameworks. Each package here imports its framework; `import taskq` none."""
