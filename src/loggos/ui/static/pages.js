// Loads pages into <main>, and keeps them current.
//
// An element with data-feed="URL" grows instead: the children of that URL's own data-feed element are appended to it, or put
// first with data-newest-first, and that element names the next URL. A page with a feed is not refreshed as a whole.

import { elementOf, localizeTimes, request } from "./server.js";

const FEED_INTERVAL_MS = 2000;
const FEED_CHILDREN_MAX = 2000;
const RETRY_MS = 5000;
const main = document.querySelector("main");
const offline = document.querySelector("#offline");
let generation = 0; // a response is dropped if another request has begun since
let timer;

export function start() {
  if (!main.firstElementChild) return load();
  localizeTimes(main);
  settle();
}

export async function navigate(url) {
  const isSamePage = new URL(url, location).pathname === location.pathname;
  history.pushState(null, "", url);
  await load(isSamePage);
  if (!isSamePage) main.focus({ preventScroll: true });
  const target = location.hash && document.getElementById(location.hash.slice(1));
  if (target) target.scrollIntoView();
  else if (!isSamePage) scrollTo(0, 0);
}

// Loads the page at the current address. Merging it into the one that is shown keeps the keyboard's focus.
export function load(isMerged = false) {
  main.setAttribute("aria-busy", "true");
  return update(location.href, (page) => (isMerged ? merge(page, false) : main.replaceChildren(page)));
}

async function update(url, show) {
  const own = ++generation;
  clearTimeout(timer);
  try {
    const response = await request(url);
    const page = await elementOf(response);
    if (own !== generation) return;
    if (response.headers.has("Loggos-Sign-In")) main.replaceChildren(page);
    else show(page);
    offline.hidden = true;
    settle();
  } catch (error) {
    if (own !== generation) return;
    offline.textContent = `This page is stale. ${error.message}`;
    offline.hidden = false;
    main.setAttribute("aria-busy", "false");
    timer = setTimeout(update, RETRY_MS, url, show);
  }
}

function settle() {
  const { title, refresh } = main.firstElementChild.dataset;
  document.title = `${title} · Loggos`;
  main.setAttribute("aria-busy", "false");
  for (const item of document.querySelectorAll("#menu a")) {
    item.ariaCurrent = item.pathname.split("/")[1] === location.pathname.split("/")[1] ? "page" : null;
  }
  const feed = main.querySelector("[data-feed]");
  if (feed && !feed.hasSettled) feed.scrollTop = feed.scrollHeight;
  if (feed) feed.hasSettled = true;
  if (feed) later(FEED_INTERVAL_MS, () => update(feed.dataset.feed, (page) => extend(feed, page)));
  else if (Number(refresh)) later(refresh * 1000, () => update(location.href, (page) => merge(page, true)));
}

// A hidden tab does not poll, so it costs the cluster nothing.
function later(delayMs, action) {
  timer = setTimeout(() => (document.hidden ? later(500, action) : action()), delayMs);
}

function merge(page, keepsInput) {
  const callbacks = {
    beforeNodeMorphed(shown, fresh) {
      if (shown.localName !== "time-chart") return !(keepsInput && shown.matches?.("input, select, textarea"));
      for (const { name, value } of fresh.attributes) shown.setAttribute(name, value);
      return false;
    },
    beforeAttributeUpdated: (name) => !(keepsInput && name === "open"),
  };
  Idiomorph.morph(main, [page], { morphStyle: "innerHTML", callbacks });
}

function extend(feed, page) {
  const more = page.querySelector("[data-feed]");
  main.querySelector(".gaps").replaceChildren(...page.querySelectorAll(".gaps > *, [data-failure]"));
  if (!more) return;
  const isAtEnd = feed.scrollHeight - feed.scrollTop - feed.clientHeight < 40;
  const isNewestFirst = "newestFirst" in feed.dataset;
  feed.dataset.feed = more.dataset.feed;
  feed[isNewestFirst ? "prepend" : "append"](...more.children);
  while (feed.childElementCount > FEED_CHILDREN_MAX) feed[isNewestFirst ? "lastElementChild" : "firstElementChild"].remove();
  if (isAtEnd && !isNewestFirst) feed.scrollTop = feed.scrollHeight;
}
