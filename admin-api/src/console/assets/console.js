// Optional additions to pages that work without them: a theme switch and live updates.
"use strict";

const root = document.documentElement;
const PERIOD_MS = 2000;
// A page that is slow to render is refreshed less often, to bound its cost to the broker.
const IDLE_FACTOR = 100;
const PERIOD_MAX_MS = 10000;
const TIMEOUT_MS = 15000;

// Storage throws if the browser blocks it.
function stored(change) {
  try {
    return change(localStorage);
  } catch {
    return null;
  }
}

root.dataset.theme = stored((storage) => storage.getItem("theme")) ?? "";

function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  root.dataset.theme = (root.dataset.theme || system) === "dark" ? "light" : "dark";
  stored((storage) => storage.setItem("theme", root.dataset.theme));
}

// Changes `old` in place, which keeps the focus, scroll positions and what is typed in filters.
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  const isSameKind = old.nodeName === fresh.nodeName && old.nodeType === Node.ELEMENT_NODE;
  // A focused button must not come to stand for another transaction.
  const isOtherAction = old.nodeName === "FORM" && old.action !== fresh.action;
  if (!isSameKind || isOtherAction) {
    old.replaceWith(fresh);
    return;
  }
  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    if (name === "open") continue;
    if (fresh.hasAttribute(name)) old.setAttribute(name, fresh.getAttribute(name));
    else old.removeAttribute(name);
  }
  const [olds, freshes] = [[...old.childNodes], [...fresh.childNodes]];
  freshes.forEach((child, index) => (olds[index] ? patch(olds[index], child) : old.append(child)));
  olds.slice(freshes.length).forEach((child) => child.remove());
}

async function refresh(main) {
  const headers = { Accept: "text/html" };
  const response = await fetch(location.href, { headers, signal: AbortSignal.timeout(TIMEOUT_MS) });
  // The session has ended.
  if (response.status === 401) return location.reload();
  const page = new DOMParser().parseFromString(await response.text(), "text/html");
  const fresh = page.getElementById("main");
  if (!fresh) throw new Error(`status ${response.status}`);
  patch(main, fresh);
}

async function keepFresh(main, pause) {
  const stale = document.getElementById("stale");
  let isPaused = false;
  pause.hidden = false;
  pause.addEventListener("click", () => {
    isPaused = !isPaused;
    pause.textContent = isPaused ? "Resume updates" : "Pause updates";
  });
  for (let wait = PERIOD_MS; ; ) {
    await new Promise((resolve) => setTimeout(resolve, wait));
    // New records would move into the row that is open.
    if (main.querySelector("details.record[open]")) continue;
    if (isPaused || document.hidden || !getSelection().isCollapsed) continue;
    const began = performance.now();
    stale.hidden = await refresh(main).then(() => true, () => false);
    const rest = (performance.now() - began) * IDLE_FACTOR;
    wait = Math.min(Math.max(rest, PERIOD_MS), PERIOD_MAX_MS);
  }
}

document.addEventListener("DOMContentLoaded", () => {
  const [theme, pause, main] = ["theme", "pause", "main"].map((id) => document.getElementById(id));
  if (theme) {
    theme.hidden = false;
    theme.addEventListener("click", switchTheme);
  }
  if (pause) keepFresh(main, pause);
});
