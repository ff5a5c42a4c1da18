// The login form, and logging in and out.

import { logIn, logOut } from "./ask.js";
import { h } from "./dom.js";

const LOGIN_UNANSWERED = "This node is not responding. Try again, or open another node's address.";
const LOGOUT_UNANSWERED = "This node is not responding. Try again when it is back.";

// Returns the message for the login form after the node has refused a poll with `error`.
export function refusalMessage(page, error) {
  const wasLoggedIn = Boolean(page.head);
  if (wasLoggedIn) return { text: `Your login has ended. ${error.message}`, level: "bad" };
  return { text: error.message };
}

// Draws the form with the message `page.login`. It calls `onLoggedIn` once the key is accepted.
export function loginForm(page, onLoggedIn) {
  const { text, level } = page.login;
  const form = h(
    "form",
    { onsubmit: (event) => submitKey(event, page, onLoggedIn) },
    h("h1", {}, "taskq"),
    h("label", { for: "key" }, "API key"),
    h("input", {
      id: "key",
      name: "key",
      type: "password",
      autocomplete: "current-password",
      autofocus: true,
      required: true,
      maxlength: 500,
      "aria-describedby": "login-message",
    }),
    h("button", { class: "main" }, "Log in"),
    h("p", { id: "login-message", role: "status", class: level === "bad" ? "err" : "soft" }, text),
  );
  return h("section", {}, form);
}

async function submitKey(event, page, onLoggedIn) {
  event.preventDefault();
  const keyField = event.target.elements.key;
  try {
    await logIn(keyField.value);
  } catch (error) {
    page.login = { text: error.status ? error.message : LOGIN_UNANSWERED, level: "bad" };
    page.draw();
    keyField.focus();
    keyField.select();
    return;
  }
  keyField.value = "";
  page.login = null;
  onLoggedIn();
}

// Ends the login, and passes the message to show to one of the two callbacks. Only the node can
// delete the cookie, so the login stays valid if the request fails.
export async function endLogin(onLoggedOut, onFailure) {
  try {
    await logOut();
  } catch (error) {
    const reason = error.status ? error.message : LOGOUT_UNANSWERED;
    onFailure({ text: "You are still logged in.", details: [reason], level: "bad" });
    return;
  }
  onLoggedOut({ text: "You are logged out." });
}
