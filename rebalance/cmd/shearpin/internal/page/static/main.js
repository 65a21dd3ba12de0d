// Keeps the page connected, and hands each event to the sections that show it.

import { Refusal, listen, token } from "./api.js";
import { $, h, name, show } from "./dom.js";
import { time } from "./format.js";
import { showEvents } from "./events.js";
import { showNodes, showTrouble } from "./health.js";
import { showCrashes, showTree } from "./processes.js";
import { allowSteering, showProgress, showTimeline } from "./rebalance.js";
import { showBuckets, showMap } from "./vbuckets.js";

const retryPause = 1000;

const sections = {
  viewer(viewer) {
    show($("viewer"), name(viewer.name), !viewer.admin && " (read only)", token.get() && [" ", h("button", { id: "sign-out" }, "Sign out")]);
    allowSteering(viewer.admin);
  },
  status(status) {
    warn(status.error && `The manager cannot say how the cluster is: ${status.error}.`);
    if (status.error) return;
    shown = new Date();
    enter(true);
    show($("cluster"), name(status.cluster.name));
    document.title = `${showTrouble(status)} · ${status.cluster.name} · Shearpin`;
    showNodes(status);
    showBuckets(status);
    showProgress(status);
  },
  map: showMap,
  moves: showTimeline,
  tree: showTree,
  crashes: showCrashes,
  events: showEvents,
};

// shown is the last time at which the page was known to be right; null while it is empty.
let shown = null;
let connection = new AbortController();

// warn says that the page is not up to date, or with nothing that it is. Old figures must never look like current ones.
function warn(text) {
  $("connection").hidden = !text;
  show($("connection"), text, text && shown && ` What you see is from ${time(shown)}.`);
  document.body.classList.toggle("stale", Boolean(text));
  if (text) document.title = "No connection · Shearpin";
}

// enter shows the cluster, or the form that asks for a token.
function enter(inside) {
  document.querySelector("main").hidden = document.querySelector("nav").hidden = !inside;
  $("sign-in").hidden = inside;
}

function askForToken() {
  show($("refused"), token.get() && "The manager does not know this token.");
  token.set(null);
  shown = null;
  warn(null);
  enter(false);
  show($("viewer"));
  show($("cluster"));
  document.title = "Sign in · Shearpin";
  $("token").focus();
}

// connect replaces the connection. A hidden tab has none: browsers allow only six to one address.
async function connect() {
  connection.abort();
  const { signal } = (connection = new AbortController());
  const alive = () => shown && $("connection").hidden && (shown = new Date());
  for (let failures = 0; !signal.aborted && !document.hidden; failures++) {
    try {
      await listen(signal, (event, data) => ((failures = 0), sections[event]?.(data)), alive);
    } catch (error) {
      if (signal.aborted) return;
      if (error.code === "unauthorised") return askForToken();
      if (error instanceof Refusal) warn(`The manager says: ${error.message}.`);
      else warn("The manager does not answer. The page keeps trying.");
    }
    await new Promise((resolve) => setTimeout(resolve, failures && retryPause));
  }
}

// A link may bring a token, after a # so that it is sent nowhere. It does not stay in the address bar.
function takeToken() {
  if (!location.hash.startsWith("#token=")) return false;
  token.set(new URLSearchParams(location.hash.slice(1).replaceAll("+", "%2B")).get("token"));
  history.replaceState(null, "", location.pathname);
  return true;
}

async function copy(button) {
  const command = button.previousElementSibling;
  getSelection().selectAllChildren(command); // without TLS there is no clipboard, and this has to do
  await navigator.clipboard?.writeText(command.textContent).catch(() => {});
}

$("sign-in").addEventListener("submit", (event) => {
  event.preventDefault();
  token.set($("token").value.trim());
  $("token").value = "";
  connect();
});
document.addEventListener("click", ({ target }) => {
  if (target.matches("[data-copy]")) copy(target);
  if (target.id === "sign-out") {
    token.set(null);
    location.reload(); // so that nothing of the cluster stays in the page
  }
});
document.addEventListener("visibilitychange", () => {
  if (document.hidden) document.title = "Shearpin"; // "All is well" might not stay true
  if ($("sign-in").hidden) connect();
});
addEventListener("hashchange", () => takeToken() && connect());
takeToken();
connect();
