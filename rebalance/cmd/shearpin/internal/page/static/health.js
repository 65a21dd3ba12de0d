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
    findings.length > 0 && h("ul.findings", findings.map(({ level, text, cause, details = [], example }) =>
      h(`li.finding.${level}`, h("b", words[level]), h("div",
        h("p", text, example && [" ", h("a", { href: "#vbuckets", "data-bucket": example.bucket, "data-vb": example.vb }, `Explain vb ${example.vb}`)]),
        causes(cause), details.map((line) => h("p.muted", line)))))),
    advice.length > 0 && h("div.advice", h("h3", "What to do"), remedies(advice)));
  return headline;
}

export function showNodes({ members, nodes, buckets }) {
  const statuses = new Map(nodes.map((node) => [node.node, node]));
  const copies = (node, kind) =>
    buckets.reduce((sum, { map }) => sum + (map.nodes && Object.hasOwn(map.nodes, node) ? map.nodes[node][kind] : 0), 0);
  const columns = [
    ["State", (m, n) => [state(m, n), " ", h("span.muted", `since ${time(n.since)}`)]],
    ["Address", (m) => m.addr],
    members.some((m) => m.group) && ["Group", (m) => name(m.group)],
    ["Active + replica", (m) => `${number(copies(m.name, "active"))} + ${number(copies(m.name, "replica"))}`],
    ["Memory", (m, n) => memory(n.memory)],
    nodes.some((n) => disk(n.disk) !== "–") && ["Disk", (m, n) => disk(n.disk)],
    members.some((m) => m.agent) && ["Agent", (m, { agent }) => (agent ? badge(agent.state, agent.state === "connected" ? "fine" : "warning") : "–")],
    ["Engine", (m, n) => n.version || "–"],
  ].filter(Boolean);
  const row = (member) => {
    const node = statuses.get(member.name) ?? { state: "unknown", since: 0, memory: {}, disk: {} };
    return h("tr", h("th", { scope: "row" }, name(member.name)),
      columns.map(([title, cell]) => h("td", { "data-title": title }, h("span", cell(member, node)))));
  };
  show($("node-list"), h("table",
    h("thead", h("tr", ["Node", ...columns.map(([title]) => title)].map((title) => h("th", { scope: "col" }, title)))),
    h("tbody", members.map(row))));
}

const badge = (text, level) => h(`span.badge.${level}`, text);

function state({ membership }, { state, problem }) {
  const text = problem ? `${state}, ${problem.replaceAll("_", " ")}` : state;
  if (membership !== "active") return badge(`${membership}; ${text}`, "note");
  return badge(text, state === "down" ? "critical" : problem || state === "unknown" ? "warning" : "fine");
}

const memory = ({ used_bytes: used, quota_bytes: quota }) =>
  quota ? [h("meter", { value: used / quota, high: 0.85, optimum: 0, "aria-label": "Memory in use" }), ` ${size(used)} of ${size(quota)}`] : "–";

const disk = ({ used_bytes: used, free_bytes: free }) => (free !== undefined ? `${size(used)}, ${size(free)} free` : used ? size(used) : "–");
