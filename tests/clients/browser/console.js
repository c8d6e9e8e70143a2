// Drives the console in headless Chromium.
//
//   console.js abort URL TOKEN       signs in, and aborts the transaction that blocks "readers"
//   console.js commit URL TOKEN TOPIC
//                                    writes the commit marker that the topic has lost
//   console.js people URL ISSUER [DIRECTORY]
//                                    signs in with each role, and aborts the transaction "shop"
//   console.js tour URL [DIRECTORY]  checks every page of `fencepost demo`, and saves screenshots
//   console.js inspect URL TOKEN [DIRECTORY]
//                                    the same on Apache Kafka, then aborts both stuck transactions
//
// CHROMIUM names the browser if it is not `chromium` on the PATH.
"use strict";

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");
const axe = require("axe-core");
const { chromium } = require("playwright-core");

const PATIENCE_MS = 60000;

// A page on which a script error, a policy violation or a request to another host fails the run.
async function open(browser, url, { issuer = url, ...options } = {}) {
  const page = await (await browser.newContext({ baseURL: url, ...options })).newPage();
  page.setDefaultTimeout(PATIENCE_MS);
  page.on("pageerror", (error) => assert.fail(error));
  page.on("dialog", (dialog) => assert.fail(`a dialog opened: ${dialog.message()}`));
  page.on("console", (message) => assert.doesNotMatch(message.text(), /Content Security Policy/));
  const isKnown = (request) => [url, issuer].some((it) => request.url().startsWith(it));
  page.on("request", (request) => assert.ok(isKnown(request), request.url()));
  return page;
}

async function check(page, name) {
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => window.axe.run());
  const serious = violations.filter((it) => ["serious", "critical"].includes(it.impact));
  assert.deepEqual(serious.map((it) => `${name}: ${it.id}: ${it.nodes[0].html}`), []);
  const overflow = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  assert.ok(overflow <= 0, `${name} is ${overflow} px too wide`);
}

async function signIn(browser, url, token) {
  const page = await open(browser, url);
  await page.goto("/");
  await page.getByLabel("Admin token").fill("not the token");
  await page.keyboard.press("Enter");
  await page.getByText("That token is not valid.").waitFor();
  await check(page, "sign-in");
  await page.getByLabel("Admin token").fill(token);
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "Overview" }).waitFor();
  assert.equal(await page.evaluate(() => document.cookie), "");
  return page;
}

async function abort(browser, url, token) {
  const page = await signIn(browser, url, token);
  // The finding appears without a reload once the transaction is old enough.
  await page.getByText("blocks group readers").waitFor();
  await page.getByRole("link", { name: "Investigate" }).click();
  await page.getByRole("button", { name: "Abort transaction…" }).press("Enter");
  await page.getByText("This was a dry run").waitFor();
  await page.getByLabel("Reason").fill("<b>left open</b>");
  await page.keyboard.press("Enter");
  await page.getByText("An administrator aborted the transaction").first().waitFor();

  await page.goto("/ui/groups/readers");
  const lag = page.locator(".stats div", { hasText: "Lag to high watermark" }).locator("dd");
  // A consumer commits the offset after its last record, and the abort marker follows that.
  await lag.filter({ hasText: /^[0-3]$/ }).waitFor();
  await page.getByRole("link", { name: "Stuck consumers" }).click();
  await page.getByText("No stuck consumers.").waitFor();
  await page.getByRole("link", { name: "Audit log" }).click();
  await page.getByRole("cell", { name: "<b>left open</b>" }).waitFor();
  await page.getByRole("button", { name: "Sign out" }).click();
  await page.getByLabel("Admin token").waitFor();
}

const PAGES = {
  overview: "/",
  stuck: "/ui/stuck",
  transactions: "/ui/transactions",
  transaction: "/ui/transactions/payment-worker-2",
  committed: "/ui/transactions/payment-worker-2?txn_seq=1",
  topics: "/ui/topics",
  topic: "/ui/topics/payments",
  partition: "/ui/topics/payments/partitions/0",
  records: "/ui/topics/payments/records",
  search: "/ui/topics/orders/records?value=1&start=oldest",
  groups: "/ui/groups",
  group: "/ui/groups/billing",
  members: "/ui/groups/ledger",
  cluster: "/ui/cluster",
  config: "/ui/config?key=admin",
  unknown: "/ui/transactions/nobody",
  audit: "/ui/audit",
};
const VIEWS = [
  ["light", { width: 1280, height: 800 }],
  ["dark", { width: 390, height: 800 }],
];

async function checkViews(page, name, directory) {
  const swapped = VIEWS.map(([theme], index) => [theme, VIEWS[1 - index][1]]);
  for (const [colorScheme, viewport] of directory ? [...VIEWS, ...swapped] : VIEWS) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(viewport);
    const view = `${name}-${colorScheme}-${viewport.width}`;
    if (directory) await page.screenshot({ path: `${directory}/${view}.png`, fullPage: true });
    await check(page, view);
  }
}

async function checkPages(page, pages, directory) {
  for (const [name, path] of Object.entries(pages)) {
    const response = await page.goto(path);
    assert.equal(response.status(), name === "unknown" ? 404 : 200, path);
    await checkViews(page, name, directory);
  }
}

async function dryRun(page, action, within = page) {
  await within.getByRole("button", { name: `${action}…` }).click();
  await page.getByText("This was a dry run").waitFor();
}

async function submit(page, action, reason) {
  for (const risk of await page.getByLabel("Committed records may be lost").all()) {
    await risk.check();
  }
  await page.getByLabel("Reason").fill(reason);
  const response = page.waitForResponse((it) => it.request().method() === "POST");
  await page.getByRole("button", { name: action, exact: true }).click();
  assert.equal((await response).status(), 303, reason);
  await page.waitForLoadState();
}

async function reset(page, group, directory) {
  await page.goto(`/ui/groups/${group}`);
  await dryRun(page, "Reset offsets");
  await checkViews(page, "reset", directory);
  await submit(page, "Reset offsets", "replay in the browser");
}

async function commit(browser, url, token, topic) {
  const page = await signIn(browser, url, token);
  await page.goto("/ui/stuck");
  const finding = page.locator("article", { hasText: topic });
  await finding.getByText("committed", { exact: true }).waitFor();
  assert.equal(await finding.getByRole("button", { name: "Abort" }).count(), 0);
  await check(page, "outcome");
  await dryRun(page, "Commit transaction", finding);
  await page.getByText("Commit 5 records.").waitFor();
  await checkViews(page, "commit");
  await submit(page, "Commit transaction", "lost marker");
  await page.goto("/ui/audit");
  await page.getByRole("row", { name: /commit-hanging.*lost marker/ }).waitFor();
}

// The cluster is that of tests/blackbox/tests/clients/inspect/secured.rs.
async function inspect(browser, url, token, directory) {
  const page = await signIn(browser, url, token);
  const { audit, ...pages } = {
    ...PAGES,
    transaction: "/ui/transactions/checkout-1",
    committed: "/ui/transactions/payer-1",
    config: "/ui/config?key=transaction",
  };
  await checkPages(page, pages, directory);
  await page.goto(PAGES.search);
  await page.locator("summary", { hasText: "<b>open</b>" }).first().click();
  await page.getByText('"note": "<b>open</b>"').first().waitFor();
  await reset(page, "archive", directory);

  for (const [group, cause, discards] of [
    ["shipping", "ongoing", "2 records"],
    ["ledger", "hanging", "1 record"],
  ]) {
    await page.goto(`/ui/groups/${group}`);
    await page.getByText("blocked", { exact: true }).first().waitFor();
    await page.goto("/ui/stuck");
    const finding = page.locator("article", { hasText: group });
    await finding.getByText(cause, { exact: true }).waitFor();
    await dryRun(page, "Abort transaction", finding);
    await checkViews(page, `abort-${cause}`, directory);
    const plan = await page.locator("main").innerText();
    assert.ok(plan.includes(discards), plan);
    assert.equal(/conditional abort/.test(plan), cause === "ongoing", plan);
    await submit(page, "Abort transaction", `unblock ${group}`);
    await checkViews(page, `aborted-${cause}`, directory);
  }
  await page.goto("/ui/stuck");
  await page.getByText("No stuck consumers.").waitFor();
  await checkPages(page, { audit }, directory);
  for (const name of ["unblock shipping", "unblock ledger", "replay in the browser"]) {
    await page.getByRole("cell", { name }).waitFor();
  }
}

// The broker is that of tests/blackbox/tests/clients/sign_in/roles.rs.
async function people(browser, url, issuer, directory) {
  const signInAs = async (user) => {
    const page = await open(browser, url, { issuer });
    await page.goto("/ui/topics/t/records");
    await page.getByRole("button", { name: "company account" }).click();
    await page.getByLabel("User").fill(user);
    await page.keyboard.press("Enter");
    await page.getByText(`<b>${user}</b> (${user})`).waitFor();
    return page;
  };
  const refused = await signInAs("nora");
  await refused.getByText("has no role").waitFor();
  await checkViews(refused, "refused", directory);

  for (const [user, role] of [["vera", "viewer"], ["rita", "reader"]]) {
    const page = await signInAs(user);
    await page.getByText("held back", { exact: true }).waitFor();
    assert.equal((await page.content()).includes("confidential"), role === "reader");
    await checkViews(page, `records-${role}`, directory);
    if (role === "reader") {
      await page.locator("summary").first().click();
      await page.getByText('"note": "confidential"').waitFor();
      await checkViews(page, "records-expanded", directory);
      const download = page.waitForEvent("download");
      await page.getByRole("link", { name: "Download this page" }).click();
      assert.equal((await download).suggestedFilename(), "t.jsonl");
    }
    await page.goto("/ui/transactions/shop");
    await page.getByText(role, { exact: true }).waitFor();
    assert.equal(await page.getByRole("button", { name: "Abort" }).count(), 0);
  }

  const page = await signInAs("otto");
  await page.goto("/ui/transactions/shop");
  await dryRun(page, "Abort transaction");
  await submit(page, "Abort transaction", "left open");
  await page.goto("/ui/audit");
  await page.getByRole("row", { name: /abort .*left open.*<b>otto<\/b> \(otto\)/ }).waitFor();
  await checkViews(page, "audit-person", directory);
  await page.getByRole("button", { name: "Sign out" }).click();
  await page.getByRole("button", { name: "company account" }).waitFor();
}

async function tour(browser, url, directory) {
  const page = await open(browser, url);
  await page.goto("/ui/stuck");
  await page.getByText("blocks group ledger").waitFor();
  await dryRun(page, "Abort transaction");
  await checkViews(page, "abort", directory);
  await checkPages(page, { ...PAGES, clients: "/ui/clients" }, directory);
  await reset(page, "archive", directory);

  // The table updates itself without disturbing a filter that is being typed.
  await page.goto("/ui/transactions");
  await page.getByLabel("Id contains").fill("worker-2");
  const before = await page.locator("tbody").innerText();
  await page.waitForFunction((old) => document.querySelector("tbody").innerText !== old, before);
  await page.keyboard.press("Enter");
  await page.waitForURL(/id_contains=worker-2/);
  assert.equal(await page.locator("tbody tr").count(), 1);
  await page.emulateMedia({ colorScheme: "light" });
  await page.getByRole("button", { name: "Switch theme" }).click();
  await page.reload();
  assert.equal(await page.locator("html").getAttribute("data-theme"), "dark");

  const plain = await open(browser, url, { javaScriptEnabled: false });
  await plain.goto("/ui/stuck");
  await plain.getByRole("button", { name: "Abort transaction…" }).click();
  await plain.getByLabel("Reason").fill("without a script");
  await plain.getByRole("button", { name: "Abort transaction" }).click();
  await plain.getByText("An administrator aborted the transaction").first().waitFor();
}

async function main([mode, url, ...rest]) {
  const found = () => execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" });
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM ?? found().trim() });
  try {
    await { abort, commit, inspect, people, tour }[mode](browser, url, ...rest);
  } finally {
    await browser.close();
  }
}

main(process.argv.slice(2));
