// Keeps the page connected, and hands each event to the sections that show it.

import { Refusal, answers, linkTo, listen, pause, token } from "./api.js";
import { $, copy, h, name, show } from "./dom.js";
import { time } from "./format.js";
import { showEvents } from "./events.js";
import { showBucketList, showManagers, showNodes, showTrouble } from "./health.js";
import { showHistory, showIncidents } from "./history.js";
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
    warn(status.error && `The manager cannot report the cluster's status: ${status.error}.`);
    if (status.error) return;
    shown = new Date();
    enter(true);
    show($("cluster"), name(status.cluster.name));
    document.title = `${showTrouble(status)} · ${status.cluster.name} · Shearpin`;
    following = true;
    standbys = (status.managers?.standbys ?? []).map(({ url }) => url).filter(Boolean);
    showIncidents(status);
    showNodes(status);
    showManagers(status);
    showBucketList(status);
    showBuckets(status);
    showProgress(status);
  },
  history: showHistory,
  map: showMap,
  moves: showTimeline,
  tree: showTree,
  crashes: showCrashes,
  events: showEvents,
};

// shown is the last time at which the page was known to be right; null while it is empty.
let shown = null;
// following means that the reader wants the leader, wherever it is. standbys are the addresses of those who may take over.
let following = false;
let standbys = [];
let connection = new AbortController();

// warn says that the page is not up to date, or with nothing that it is. Old figures must never look like current ones.
function warn(text, link) {
  $("connection").hidden = !text;
  $("connection").className = "critical";
  show($("connection"), text, text && shown && ` The data shown is from ${time(shown)}.`,
    link && [" ", h("a", { href: link }, "Go to the leader")]);
  document.body.classList.toggle("stale", Boolean(text));
  if (text) document.title = "No connection · Shearpin";
}

// awaitData is like warn, for the time in which a new connection has neither brought data nor failed.
function awaitData() {
  warn("Waiting for the manager.");
  $("connection").className = "note";
  document.title = "Shearpin";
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
  awaitData();
  const { signal } = (connection = new AbortController());
  const alive = () => shown && $("connection").hidden && (shown = new Date());
  for (let failures = 0; !signal.aborted && !document.hidden; failures++) {
    try {
      await listen(signal, (event, data) => ((failures = 0), sections[event]?.(data)), alive);
    } catch (error) {
      if (signal.aborted) return;
      if (error.code === "unauthorised") return askForToken();
      if (error.leader && following && new URL(error.leader).origin !== location.origin && (await answers(error.leader))) {
        return location.replace(linkTo(error.leader, true));
      }
      if (error instanceof Refusal) warn(`The manager says: ${error.message}.`, error.leader && linkTo(error.leader));
      else warn("The manager does not answer. The page keeps trying.");
      if (!(error instanceof Refusal) && failures > 0) {
        for (const standby of standbys) if (await answers(standby)) return location.replace(linkTo(standby, true));
      }
    }
    await pause(failures && retryPause);
  }
}

// A link may bring a token, after a # so that it is sent nowhere. It does not stay in the address bar.
function takeToken() {
  if (!location.hash.startsWith("#token=")) return false;
  const given = new URLSearchParams(location.hash.slice(1).replaceAll("+", "%2B"));
  token.set(given.get("token"));
  following = given.has("follow");
  history.replaceState(null, "", location.pathname);
  return true;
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
document.addEventListener("visibilitychange", () => $("sign-in").hidden && connect());
addEventListener("hashchange", () => takeToken() && connect());
takeToken();
connect();
