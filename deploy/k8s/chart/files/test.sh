# Runs one task with a worker of its own, in a queue of its own.
taskq cluster status
taskq worker operator:add --queue helm-test --concurrency 1 --log-level warning &
worker=$!
trap 'kill $worker; wait; taskq queues delete helm-test > /dev/null 2>&1 || true' EXIT
sum=$(taskq submit helm-test --json-args '[20, 22]' --ttl 1m --max-retries 0 --wait --timeout 1m)
echo "A worker ran the task: 20 + 22 = $sum"
[ "$sum" = 42 ]
