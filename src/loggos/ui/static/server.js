// Requests to the console. The token is kept in the origin's storage, because a cookie would go to every port of the host.

const TIMEOUT_MS = 120_000; // longer than any query or action

// Sends a GET, or a POST if there is a form or an object of fields. Throws an Error with a message for the user.
export async function request(url, form) {
  const deadline = new AbortController();
  const timer = setTimeout(() => deadline.abort(), TIMEOUT_MS);
  let response;
  try {
    response = await fetch(url, {
      method: form ? "POST" : "GET",
      body: form && new URLSearchParams(form instanceof HTMLFormElement ? new FormData(form) : form),
      headers: { "Loggos-Token": localStorage.getItem("token") ?? "none" },
      signal: deadline.signal,
    });
  } catch {
    throw new Error("The console does not respond. Check that its process runs.");
  }
  if (attachmentName(response)) clearTimeout(timer); // A download may take longer.
  if (!response.ok) throw new Error(await response.text());
  showUser(decodeURIComponent(response.headers.get("Loggos-User") ?? ""));
  return response;
}

function showUser(name) {
  document.querySelector("#account").hidden = !name;
  document.querySelector("#account b").textContent = name;
}

export const attachmentName = (response) => decodeURIComponent(response.headers.get("Content-Disposition")?.split("''")[1] ?? "");

export async function save(response) {
  const href = URL.createObjectURL(await response.blob());
  Object.assign(document.createElement("a"), { href, download: attachmentName(response) }).click();
  URL.revokeObjectURL(href);
}

// Returns the element that a response holds, with its times in the browser's zone. Only the console's own HTML is parsed (S11).
export async function elementOf(response) {
  if (!response.headers.get("Content-Type")?.startsWith("text/html")) throw new Error("The response is not a page of the console.");
  const template = document.createElement("template");
  template.innerHTML = await response.text();
  localizeTimes(template.content);
  return template.content.firstElementChild;
}

export function localizeTimes(root) {
  for (const input of root.querySelectorAll("[data-own-zone][value='']")) {
    input.setAttribute("value", Intl.DateTimeFormat().resolvedOptions().timeZone);
  }
  for (const element of root.querySelectorAll("time")) {
    const time = new Date(element.dateTime);
    const local = new Date(time - time.getTimezoneOffset() * 60_000).toISOString().replace("T", " ");
    const style = element.dataset.style;
    element.title = time.toString();
    element.textContent = style === "relative" ? relative(time) : local.slice(0, style === "exact" ? -1 : -5);
  }
}

function relative(time) {
  const seconds = Math.abs(Date.now() - time) / 1000;
  const [unit, size] = [["d", 86_400], ["h", 3600], ["min", 60]].find(([, size]) => seconds >= 2 * size) ?? ["s", 1];
  const amount = `${Math.round(seconds / size)} ${unit}`;
  return time > Date.now() ? `in ${amount}` : `${amount} ago`;
}
