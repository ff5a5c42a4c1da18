#!/bin/sh
# A worker for the queue "words": it counts the words of each text. It needs curl and jq.
# usage: worker.sh [URL of a node]
set -eu
node=${1:-http://127.0.0.1:8080}

# ask PATH BODY: sends a request and prints the answer. Fails if the node refuses it.
ask() {
    curl --silent --show-error --fail-with-body --retry 10 --retry-connrefused \
        ${TASKQ_API_KEY:+--header "Authorization: Bearer $TASKQ_API_KEY"} --json "$2" "$node/v1/$1"
}

echo "Worker for words."
while true; do
    # Waits up to 20 s for a task. The task is ours for 60 s.
    answer=$(ask queues/words/claims '{"wait": 20, "lease": 60}') || {
        case $answer in *'"WORKER_STOPPING"'*) echo "An operator has stopped this worker."; exit 0 ;; esac
        sleep 1
        continue
    }
    claim=$(printf %s "$answer" | jq --raw-output '.tasks[0].claim // empty')
    [ "$claim" ] || continue

    if text=$(printf %s "$answer" | jq --exit-status --raw-output '.tasks[0].payload.args[0] | strings'); then
        count=$(printf %s "$text" | wc -w)
        ask "claims/$claim/complete" "{\"result\": $((count))}"
    else
        ask "claims/$claim/fail" '{"error": "the argument is no text", "retry": false}'
    fi || echo "The cluster did not take the outcome of $claim." >&2
    echo
done
