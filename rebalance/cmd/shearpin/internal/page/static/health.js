// What is wrong, what to do, and how the nodes are.

import { $, causes, h, name, remedies, show } from "./dom.js";
import { count, number, size, time } from "./format.js";

const words = { critical: "Critical", warning: "Warning", note: "Note" };

// showTrouble returns its headline.
export function showTrouble({ trouble: { findings, advice }, members, buckets, state, progress }) {
  const problems = findings.filter(({ level }) => level !== "note");
  const headline = problems.length ? count(problems.length, "problem") : "All is well";
  $("trouble").className = problems[0]?.level ?? "fine";
  show($("headline"), headline);
  show($("summary"), `${count(members.length, "node")}, ${count(buckets.length, "bucket")}`,
    state !== "idle" && [", ", h("a", { href: "#rebalance" }, state, progress && ` at ${Math.floor(100 * progress.fraction)} %`)]);
  show($("findings"),
    advice.length > 0 && h("div.advice", h("h3", "What to do"), remedies(advice)),
    findings.length > 0 && h("ul.findings", findings.map(({ level, text, cause, details = [], bucket, example }) =>
      h(`li.finding.${level}`, h("b", words[level]), h("div",
        h("p", text, example !== undefined && [" ", h("a", { href: "#vbuckets", "data-bucket": bucket, "data-vb": example }, `Explain vb ${example}`)]),
        causes(cause), details.map((line) => h("p.muted", line)))))));
  return headline;
}

export function showNodes({ members, nodes, buckets, client_problems: clientProblems = [] }) {
  const statuses = new Map(nodes.map((node) => [node.node, node]));
  const copies = (node, kind) =>
    buckets.reduce((sum, { map }) => sum + (map.nodes && Object.hasOwn(map.nodes, node) ? map.nodes[node][kind] : 0), 0);
  const clientBadges = (node) => {
    const own = clientProblems.filter((problem) => !problem.management && problem.nodes?.includes(node));
    return [...new Set(own.map(({ kind }) => kind))].map((kind) => [badge(`clients fail: ${kind}`, "critical"), " "]);
  };
  const columns = [
    ["State", (m, n) => [state(m, n), " ", clientBadges(m.name), h("span.muted", `since ${time(n.since)}`)]],
    ["Address", (m) => m.addr],
    members.some((m) => m.group) && ["Group", (m) => name(m.group)],
    ["Active + replica", (m) => `${number(copies(m.name, "active"))} + ${number(copies(m.name, "replica"))}`],
    ["Memory", (m, n) => lastKnown(n, memory(n.memory))],
    nodes.some((n) => disk(n.disk) !== "–") && ["Disk", (m, n) => lastKnown(n, disk(n.disk))],
    members.some((m) => m.agent) && ["Agent", (m, { agent }) => (agent ? badge(agent.state, agent.state === "connected" ? "fine" : "warning") : "–")],
    ["Engine", (m, n) => n.version || "–"],
  ].filter(Boolean);
  const statusOf = (member) => statuses.get(member.name) ?? { state: "unknown", since: 0, memory: {}, disk: {} };
  show($("node-list"), table("Node", columns, members.map((member) => [member.name, member, statusOf(member)])));
}

const evictions = { full_eviction: "full", fail_new_data: "none (ephemeral)", auto_delete: "deletes (ephemeral)" };

// A setting only has a column if some bucket differs from its default.
const settings = [
  ["Maximum TTL", "max_ttl", "none"],
  ["Minimum durability", "min_durability", "none"],
  ["Compression", "compression", "passive"],
  ["Tombstone age", "tombstone_age", "default"],
  ["Conflict resolution", "conflict_resolution", "seqno"],
];

export function showBucketList({ buckets }) {
  show($("bucket-list"), buckets.length > 0 && table("Bucket", [
    ["Documents", (b) => (b.documents === undefined ? h("span.muted", "unknown") : number(b.documents))],
    ["Vbuckets", (b) => number(b.vbuckets)],
    ["Replicas", (b) => number(b.replicas)],
    ["Quota per node", (b) => (b.quota_bytes ? size(b.quota_bytes) : "–")],
    ["Eviction", (b) => evictions[b.eviction] ?? "values"],
    ...settings.filter(([, key, usual]) => buckets.some((b) => (b[key] ?? usual) !== usual))
      .map(([title, key]) => [title, (b) => b[key] ?? "unknown"]),
    ["Too few replicas", (b) => number(b.map.short)],
    ["No durable writes", (b) => number(Object.values(b.map.awaiting_disk ?? {}).reduce((sum, n) => sum + n, b.map.not_durable ?? 0))],
  ], buckets.map((bucket) => [bucket.name, bucket])));
}

export function showManagers({ managers }) {
  $("managers").hidden = !managers;
  if (!managers) return;
  const manager = (role) => (m) => [m.name, role, m.unfit, m.url ?? "–"];
  show($("manager-list"), table("Name", [
    ["Role", (role) => role],
    ["State", (role, problem) => (problem ? [badge("problem", "warning"), ` ${problem}`] : badge("fine", "fine"))],
    ["Address or version", (role, problem, more) => more],
  ], [manager("leader")(managers.leader), ...managers.standbys.map(manager("standby")),
    ...managers.etcd.map((member) => [member.endpoint, "etcd", member.problem, member.version ?? "–"])]));
}

// table has columns of a title and a function. A row is its name, and the arguments for these functions.
const table = (first, columns, rows) =>
  h("table", h("thead", h("tr", [first, ...columns.map(([title]) => title)].map((title) => h("th", { scope: "col" }, title)))),
    h("tbody", rows.map(([key, ...values]) => h("tr", h("th", { scope: "row" }, name(key)),
      columns.map(([title, cell]) => h("td", { "data-title": title }, h("span", cell(...values))))))));

// lastKnown marks the figures of a node that is down.
const lastKnown = (node, figure) => (node.state === "down" && figure !== "–" ? h("span.old", "was ", figure) : figure);

const badge = (text, level) => h(`span.badge.${level}`, text);

function state({ membership }, { state, problem }) {
  const text = problem ? `${state}, ${problem.replaceAll("_", " ")}` : state;
  if (membership !== "active") return badge(`${membership}; ${text}`, "note");
  return badge(text, state === "down" || problem === "not_persisting" ? "critical" : problem || state === "unknown" ? "warning" : "fine");
}

const memory = ({ used_bytes: used, quota_bytes: quota }) =>
  quota ? [h("meter", { value: used / quota, high: 0.85, optimum: 0, "aria-label": "Memory in use" }), ` ${size(used)} of ${size(quota)}`] : "–";

const disk = ({ used_bytes: used, free_bytes: free }) => (free !== undefined ? `${size(used)}, ${size(free)} free` : used ? size(used) : "–");
