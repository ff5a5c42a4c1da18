// A worker: says how many tasks it can take, gets tasks, sends results.
const { client, metadata } = require("./taskq");

const functions = {
  upper: (text) => text.toUpperCase(),
  reverse: (text) => [...text].reverse().join(""),
};

const stream = client.Work(metadata);
stream.write({ begin: { queues: ["texts"], name: "node", concurrency: 4 } });
stream.write({ credits: 4 });

stream.on("data", (event) => {
  if (event.event === "begun") console.log("Worker for texts.");
  if (event.event === "answer" && event.answer.refusal?.code === "RESULT_TOO_LARGE") {
    // The task is still ours, so report it as failed instead.
    const { task_id, token, refusal } = event.answer;
    stream.write({ result: { task_id, token, ok: false, error: refusal.message, retry: false } });
  }
  if (event.event !== "task") return;
  const { task_id, token, name, payload } = event.task;
  const run = functions[name];
  const result = run
    ? { task_id, token, ok: true, result: Buffer.from(run(payload.toString())) }
    : { task_id, token, ok: false, error: `no function is called "${name}"`, retry: false };
  stream.write({ result });
  stream.write({ credits: 1 }); // room for another one
});
stream.on("error", (error) => {
  // Tasks that this worker had are given to others. Start it again to go on.
  console.error(error.message);
  process.exit(1);
});
process.on("SIGTERM", () => stream.end());
process.on("SIGINT", () => stream.end());
stream.on("end", () => process.exit(0));
