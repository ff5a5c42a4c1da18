# Runs the arguments. While an upgrade replaces the admin key, nodes that have not restarted refuse it.
for attempt in $(seq 60); do
  { "$@" 2>&1; echo $? > /tmp/status; } | tee /tmp/output
  grep -q UNAUTHENTICATED /tmp/output || break
  sleep 3
done
exit "$(cat /tmp/status)"
