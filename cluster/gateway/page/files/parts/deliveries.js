// Tells webhook deliveries from the user's tasks. A delivery is a task that the cluster submits
// itself.

import { h } from "./dom.js";

export const DELIVERY_QUEUE = "taskq.webhooks";
export const DELIVERY_NAME = "taskq.webhook";

// Draws the remark below the name of the deliveries' queue or task.
export function deliveryRemark() {
  return h("small", {}, "Internal: taskq's delivery of webhooks");
}
