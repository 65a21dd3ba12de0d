// The last crashes, and the supervision trees of the manager and its agents.

import { $, Folds, causes, h, name, show } from "./dom.js";
import { count, time } from "./format.js";

// The end of a flight recorder is what explains a crash.
const shortFlight = 8;

let crashes = [];
let tree = null;
const crashFolds = new Folds($("crashes"), () => showCrashes(crashes));
const treeFolds = new Folds($("tree"), () => showTree(tree));

export function showCrashes(latest) {
  crashes = latest;
  show($("crashes"), h("h3", "Recent crashes"),
    crashes.length ? h("ul.crashes", crashes.map(crash)) : h("p.muted", "No connection has crashed since this manager started."));
}

function fate(restarted, connected) {
  if (!restarted) return "The connection has not been restarted.";
  return `The connection was restarted at ${time(restarted)}, ${connected ? `and connected at ${time(connected)}` : "but has not connected"}.`;
}

function crash({ at, bucket, producer, consumer, cause, flight, restarted, connected, aborted }, i) {
  const key = JSON.stringify([at, bucket, producer, consumer]);
  const [open, whole] = [crashFolds.isOpen(key, i === 0), crashFolds.isOpen(`${key} flight`, false)];
  return h("li", crashFolds.button(key, open, `${time(at)} replication of `, name(bucket), ", ", name(producer), " → ", name(consumer)),
    h("p.exit", fate(restarted, connected),
      aborted && [" The crash aborted rebalance ", h("code", aborted), "."]),
    open && h("div", causes(cause),
      flight.length > 0 && [
        h("p.muted", "Flight recorder: the last frames before the crash. ",
          flight.length > shortFlight && crashFolds.button(`${key} flight`, whole, `All ${flight.length}`)),
        h("pre", { tabindex: 0, role: "group", "aria-label": "Flight recorder" }, flight.slice(whole ? 0 : -shortFlight).join("\n")),
      ]));
}

export function showTree(latest) {
  tree = latest;
  if (!tree.state) return show($("tree"), h("p.bad", tree.error));
  show($("tree"), h("ul", [tree, ...(tree.agents ?? [])].map((root, i) => branch(sum(root), "", i === 0))));
}

// sum adds up what is below a process, so that a closed supervisor shows whether to open it.
function sum(process) {
  const children = (process.children ?? []).map(sum);
  const total = (field) => children.reduce((all, child) => all + child[field], 0);
  const odd = process.restarts > 0 || process.state !== "running" || Boolean(process.error);
  return { ...process, children, size: 1 + total("size"), allRestarts: process.restarts + total("allRestarts"), odd: odd + total("odd") };
}

// branch is open at first if something below it has restarted or does not run.
function branch(process, above, openAnyway) {
  const { children, state, since, restarts, allRestarts, mailbox, last_exit: exit, error } = process;
  const label = process.id || `${process.kind} ${process.pid ?? ""}`;
  const key = `${above}/${label}`;
  const open = treeFolds.isOpen(key, openAnyway || children.some((child) => child.odd));
  const shownRestarts = open ? restarts : allRestarts;
  return h("li",
    h("div.process", children.length ? treeFolds.button(key, open, name(label)) : h("span.leaf", name(label)),
      state !== "running" && h("span.badge.warning", state),
      shownRestarts > 0 && h("span.badge.warning", count(shownRestarts, "restart")),
      h("span.muted", children.length > 0 && !open && `${count(process.size, "process", "processes")}, `,
        state !== "unknown" && `since ${time(since)}`, mailbox > 0 && `, ${count(mailbox, "message")} waiting`)),
    error && h("p.exit.bad", error),
    exit && h("p.exit.muted", `last exit: ${exit}`),
    open && children.length > 0 && h("ul", children.map((child) => branch(child, key))));
}
