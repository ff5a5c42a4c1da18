// Calls the functions of shop.py. `npm run generate` writes their types to shop.d.ts.
import createClient from "openapi-fetch";
import type { paths } from "./shop.js";

const key = process.env.TASKQ_KEY;
const client = createClient<paths>({
  baseUrl: process.env.TASKQ_REST ?? "http://127.0.0.1:8080",
  headers: key ? { Authorization: `Bearer ${key}` } : {},
});

async function ok<T>(request: Promise<{ data?: T; error?: { detail: string } }>): Promise<T> {
  const { data, error } = await request;
  if (data === undefined) throw new Error(error?.detail);
  return data;
}

// The second call joins the first, so the card is charged once.
for (const _ of [1, 2]) {
  const body = { kwargs: { order: 17, card: "4242424242424242" }, wait: 30 };
  const task = await ok(client.POST("/v1/queues/shop/functions/shop.charge", { body }));
  console.log(`Card ${task.result?.last_digits}: ${task.state}, joined: ${task.joined}`);
}

const wrong = await client.POST("/v1/queues/shop/functions/shop.charge", {
  // @ts-expect-error: the compiler refuses this call, and so does the node.
  body: { kwargs: { order: "eighteen", card: "4242424242424242" } },
});
console.log(`${wrong.error?.status} ${wrong.error?.detail}`);

// Start a workflow, and send it a signal.
const { task_id } = await ok(
  client.POST("/v1/queues/shop/functions/shop.ship", { body: { kwargs: { order: 17 } } }),
);
const path = { task_id };
await ok(
  client.POST("/v1/tasks/{task_id}/signals/approved", {
    params: { path },
    body: { value: { by: "Ann" }, check: true },
  }),
);

// Follow its output until it has ended.
let query: paths["/v1/tasks/{task_id}/output"]["get"]["parameters"]["query"] = { wait: 30 };
const readOutput = () => ok(client.GET("/v1/tasks/{task_id}/output", { params: { path, query } }));
for (;;) {
  const page = await readOutput();
  for (const entry of page.entries) process.stdout.write(String(entry.data));
  if (!page.more && ["completed", "dead", "cancelled", "expired"].includes(page.state)) break;
  query = { wait: 30, after: page.after, origin: page.origin };
}

const shipped = await ok(client.GET("/v1/tasks/{task_id}", { params: { path } }));
console.log(shipped.result);
