// The heat map: a row for each node, and a column for as few vbuckets as the screen allows.

import { pause, read } from "./api.js";
import { $, h, name, remedies, show } from "./dom.js";
import { count, number } from "./format.js";

const narrowestColumn = 3; // pixels
const explainInterval = 2000;
const cells = $("heat-cells");
const canvas = cells.querySelector("canvas");

const grids = new Map();
let status = null;
// vb is the chosen vbucket. explaining ends the updates of its explanation, and is null until the reader has asked for one.
let vb = 0;
let explaining = null;

export function showMap(grid) {
  grids.set(grid.bucket, grid);
  draw();
}

export function showBuckets(latest) {
  status = latest;
  const names = status.buckets.map((bucket) => bucket.name);
  for (const gone of grids.keys()) if (!names.includes(gone)) grids.delete(gone);
  const before = $("bucket").value;
  show($("bucket"), names.map((bucket) => h("option", { value: bucket }, bucket)));
  $("bucket").value = names.includes(before) ? before : status.progress?.bucket ?? names[0] ?? "";
  if ($("bucket").value === before) draw();
  else choose(vb);
}

function draw() {
  const bucket = status?.buckets.find((bucket) => bucket.name === $("bucket").value);
  const grid = grids.get(bucket?.name);
  $("vbuckets").classList.toggle("empty", !grid?.copies.length);
  show($("bucket-facts"), bucket ? facts(bucket, grid?.no_active) : "There is no bucket yet.");
  if (!grid?.copies.length) return;
  const nodes = status.members.map((member) => member.name);
  $("heat").classList.toggle("many", nodes.length > 12);
  const held = (node) => (bucket.map.nodes && Object.hasOwn(bucket.map.nodes, node) ? bucket.map.nodes[node] : { active: 0, replica: 0 });
  show($("heat-nodes"), nodes.map((node) => h("div", name(node), h("span.muted", `${held(node).active}+${held(node).replica}`))));
  paint(grid, nodes, bucket.vbuckets);
  point(grid, bucket.vbuckets);
}

const facts = ({ vbuckets, replicas, map }, noActive) =>
  [count(vbuckets, "vbucket"), count(replicas, "replica"), map.moving > 0 && `${number(map.moving)} to move`,
    map.short > 0 && `${number(map.short)} with too few replicas`, noActive > 0 && `${number(noActive)} without an active`,
  ].filter(Boolean).join(", ");

// paint draws one pixel for each cell; the style sheet stretches them. A cell has the average colour of its vbuckets, unless one of
// them needs attention.
function paint(grid, nodes, vbuckets) {
  const perColumn = Math.ceil(vbuckets / Math.max(1, Math.floor(cells.clientWidth / narrowestColumn)));
  const columns = Math.ceil(vbuckets / perColumn);
  const rows = new Map(nodes.map((node, row) => [node, row]));
  const [actives, replicas] = [0, 0].map(() => new Uint32Array(columns * nodes.length));
  const marks = new Map();
  const cell = (node, vb) => rows.get(node) * columns + Math.floor(vb / perColumn); // NaN for no node, which is stored nowhere

  for (const move of status.progress?.in_flight ?? []) {
    if (move.bucket === grid.bucket) for (const node of [move.from, move.to]) marks.set(cell(node, move.vb), "moving");
  }
  const down = new Set(status.nodes.filter((node) => node.state === "down").map((node) => node.node));
  const held = new Set(grid.held);
  grid.copies.forEach((index, i) => {
    const [node, vb, active] = [grid.nodes[index], Math.floor(i / grid.width), i % grid.width === 0];
    (active ? actives : replicas)[cell(node, vb)]++;
    if (down.has(node) || (active && held.has(vb))) marks.set(cell(node, vb), "broken");
    if (active && index < 0) for (const any of nodes) marks.set(cell(any, vb), "broken");
  });

  const colours = palette();
  const image = new ImageData(columns, nodes.length);
  actives.forEach((active, i) => {
    const all = Math.min(perColumn, vbuckets - (i % columns) * perColumn);
    const mix = (c) => (active * colours.active[c] + replicas[i] * colours.replica[c] + (all - active - replicas[i]) * colours.none[c]) / all;
    image.data.set([...(colours[marks.get(i)] ?? [0, 1, 2].map(mix)), 255], 4 * i);
  });
  Object.assign(canvas, { width: columns, height: nodes.length }).getContext("2d").putImageData(image, 0, 0);
}

// palette has the colours of the style sheet, which are written as #rrggbb.
function palette() {
  const style = getComputedStyle(cells);
  const colour = (kind) => style.getPropertyValue(`--${kind}`).match(/\w\w/g).map((digits) => parseInt(digits, 16));
  return Object.fromEntries(["none", "active", "replica", "moving", "broken"].map((kind) => [kind, colour(kind)]));
}

// point shows which vbucket is chosen, and where it is.
function point(grid, vbuckets) {
  vb = Math.max(0, Math.min(vb, vbuckets - 1));
  const [active, ...replicas] = grid.copies.slice(vb * grid.width, (vb + 1) * grid.width).map((index) => grid.nodes[index]);
  const others = replicas.filter(Boolean);
  const text = `vb ${vb}: ${active ? `active on ${active}` : "no active"}, ${others.length ? `replicated to ${others.join(", ")}` : "no replica"}`;
  show($("chosen"), text);
  $("vb").max = vbuckets - 1;
  $("cursor").style.left = `${(100 * (vb + 0.5)) / vbuckets}%`;
  for (const [key, value] of Object.entries({ max: vbuckets - 1, now: vb, text })) cells.setAttribute(`aria-value${key}`, value);
}

function choose(next) {
  vb = next;
  draw();
  $("vb").value = vb;
  if (explaining) explain();
}

function chooseAndExplain(next) {
  explaining ??= new AbortController();
  choose(next);
}

// explain keeps the explanation of the chosen vbucket current, until another one is chosen. It only asks while the box is visible.
async function explain() {
  explaining?.abort();
  const { signal } = (explaining = new AbortController());
  const [bucket, box] = [$("bucket").value, $("explanation")];
  const path = `buckets/${encodeURIComponent(bucket)}/explain?vb=${vb}`;
  const waiting = () => heading(`Asking the nodes about vb ${vb} of ${bucket}…`);
  const failure = (error) => [heading(`The state of vb ${vb} of ${bucket} is unknown`), h("p.bad", error.message)];
  show(box, waiting());
  while (!signal.aborted) {
    const view = !document.hidden && cells.checkVisibility() ? await read(path, signal).then(explanation, failure) : waiting();
    if (!signal.aborted) show(box, view);
    await pause(explainInterval);
  }
}

// Screen readers announce only the heading, because the seqnos below it change all the time.
const heading = (text) => h("h3", { "aria-live": "polite" }, text);

const explanation = ({ bucket, vb, served, copies, findings }) => [
  heading(`Clients ${served ? "can" : "cannot"} use vb ${vb} of ${bucket}`),
  h("ul.copies", (copies ?? []).map(({ node, role, state, seqno, behind, error }) =>
    h("li", name(node), ` (${role || "not in its chain"}): `, error ?? `${state}, at seqno ${seqno}`, behind > 0 && `, ${number(behind)} behind`))),
  findings.map((finding) => [h("p", finding.text), remedies(finding.remedies)]),
];

cells.addEventListener("click", (event) => {
  const { left, width } = cells.getBoundingClientRect();
  chooseAndExplain(Math.floor(((event.clientX - left) / width) * (Number($("vb").max) + 1)));
});
cells.addEventListener("keydown", (event) => {
  const next = { ArrowLeft: vb - 1, ArrowDown: vb - 1, ArrowRight: vb + 1, ArrowUp: vb + 1, PageDown: vb - 64, PageUp: vb + 64, Home: 0, End: Infinity };
  if (event.key === "Enter") explain();
  if (!(event.key in next) || event.altKey || event.metaKey) return;
  event.preventDefault();
  choose(next[event.key]);
});
$("explain").addEventListener("submit", (event) => {
  event.preventDefault();
  chooseAndExplain($("vb").valueAsNumber);
});
$("vb").addEventListener("change", () => $("vb").validity.valid && choose($("vb").valueAsNumber));
$("findings").addEventListener("click", ({ target }) => {
  if (!target.matches("[data-vb]")) return;
  $("bucket").value = target.dataset.bucket;
  chooseAndExplain(Number(target.dataset.vb));
});
$("bucket").addEventListener("change", () => choose(vb));
addEventListener("resize", draw);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", draw);
