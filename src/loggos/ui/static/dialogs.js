// The dialog of an action, and the message that reports its outcome.

import { load, navigate } from "./pages.js";
import { elementOf, request } from "./server.js";

const TOAST_MS = 8000;
const dialog = document.querySelector("#dialog");
let toastTimer;
let previews = 0;

export function toast(message) {
  const element = document.querySelector("#toast");
  element.textContent = message;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => element.replaceChildren(), TOAST_MS);
}

export async function openDialog(url) {
  await show(await request(url));
}

export async function runAction(form) {
  const response = await request(form.getAttribute("action"), form);
  if (response.headers.get("Content-Type") !== "application/json") return show(response);
  const done = await response.json();
  if (done.shown_once) showOnce(form, done);
  else dialog.close();
  await (done.link ? navigate(done.link) : load(true));
  toast(done.message);
}

async function show(response) {
  dialog.close();
  if (response.headers.has("Loggos-Sign-In")) return load();
  dialog.replaceChildren(await elementOf(response));
  dialog.showModal();
}

function showOnce(form, done) {
  const create = (tag, textContent, ...flags) => {
    const element = Object.assign(document.createElement(tag), { textContent });
    flags.forEach((flag) => element.toggleAttribute(flag));
    return element;
  };
  const text = Object.assign(create("div", ""), { className: "command" });
  text.append(create("code", done.shown_once), create("button", "Copy", "data-copy"));
  const content = Object.assign(create("div", ""), { className: "form" });
  content.append(form.querySelector("h2"), create("p", done.message), text, create("button", "Close", "data-close"));
  dialog.replaceChildren(content);
  if (!dialog.open) dialog.showModal();
}

dialog.addEventListener("input", async ({ target: { form } }) => {
  const own = ++previews;
  const url = new URL(form.getAttribute("action"), location);
  url.searchParams.set("preview", "yes");
  const command = (await elementOf(await request(url, form))).querySelector("#equivalent");
  if (own === previews && command) form.querySelector("#equivalent").replaceWith(command);
});

dialog.addEventListener("close", () => dialog.open || dialog.replaceChildren());
