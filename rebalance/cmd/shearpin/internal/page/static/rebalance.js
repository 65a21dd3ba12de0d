// The running or last rebalance: its progress, its moves step by step, and the buttons that steer it.

import { request } from "./api.js";
import { $, causes, h, name, show } from "./dom.js";
import { count, duration, number, size, time } from "./format.js";

// Fifteen steps would be too many colours. They have those of their phases.
const phases = {
  prepare: ["replica", "stream"],
  copy: ["files", "backfill"],
  persist: ["persist", "topology", "barrier", "verify"],
  switch: ["takeover", "activate", "commit"],
  tidy: ["close", "state", "open", "delete"],
};
const phaseOf = (step) => Object.keys(phases).find((phase) => phases[phase].includes(step)) ?? "tidy";

let status = null;
let admin = false;
// missed is the ID of a rebalance that had ended before the reader could stop it. That notice outlasts the rebalance.
let missed = null;

export function allowSteering(allowed) {
  admin = allowed;
}

export function showProgress(latest) {
  if (latest.rebalance_id !== status?.rebalance_id && missed !== status?.rebalance_id) show($("steered"));
  status = latest;
  $("steering").hidden = !status.rebalance_id;
  show($("pause"), status.state === "paused" ? "Resume" : "Pause");
  for (const button of [$("pause"), $("stop")]) {
    button.disabled = !admin || status.state === "stopping";
    button.title = admin ? "" : "This needs a token with the admin role";
  }
  show($("progress"), status.progress ? running(status) : status.last_report ? ended(status.last_report) : h("p.muted", "No rebalance has run yet."));
}

function running({ state, progress: p, origin }) {
  const left = p.remaining_known ? `about ${duration(Math.max(1000, Math.round(p.remaining_ns / 1e9) * 1000))} left` : "time left unknown";
  const facts = [
    p.bucket && [name(p.bucket), p.buckets > 1 && ` (${p.bucket_number} of ${p.buckets})`, p.stage && `: ${p.stage}`],
    `${number(p.moves_done)} of ${count(p.moves_planned, "move")}`,
    p.items.known !== "no" && p.items.total > 0 && `${number(p.items.done)} of ${count(p.items.total, "document")}`,
    p.rate.bytes_per_second >= 1 && `${size(p.rate.bytes_per_second)}/s`,
    p.throttle?.bytes_per_second > 0 && `throttled to ${size(p.throttle.bytes_per_second)}/s`,
    p.throttle?.moves_per_node > 0 && `at most ${count(p.throttle.moves_per_node, "move")} per node`,
    by("asked for", origin),
  ];
  return [
    h("p.lead", h("b", `${Math.floor(100 * p.fraction)} %`), ` ${state}`, state === "rebalancing" && `, ${left}`),
    h("progress", { value: p.fraction, "aria-label": "Progress of the rebalance" }),
    h("ul.facts", facts.filter(Boolean).map((fact) => h("li", fact))),
  ];
}

const by = (verb, origin) => origin?.who && [`${verb} by `, name(origin.who), origin.reason && [": ", name(origin.reason)]];

const ended = (report) => [
  h("p.lead", "Last rebalance: ", h(["failed", "interrupted"].includes(report.outcome) ? "b.bad" : "b", report.outcome), ` at ${time(report.ended)}`),
  h("ul.facts", [`${number(report.moves)} of ${count(report.moves_planned, "move")}`, duration(1000 * report.took_s),
    by("asked for", report), by("stopped", report.stopped_by), ["ID ", h("code", report.id)],
  ].filter(Boolean).map((fact) => h("li", fact))),
  causes(report.cause),
];

// axis places moves in time, without the pauses in which none of them ran: under a throttle, those would leave them no room.
function axis(moves, until) {
  let [origin, reached] = [moves[0].steps[0].began, moves[0].steps[0].began];
  const starts = moves.map(({ steps: [{ began }], ended }) => {
    origin += Math.max(0, began - reached);
    reached = Math.max(reached, ended || until);
    return began - origin;
  });
  return { starts, length: reached - origin };
}

export function showTimeline({ moves, until, more }) {
  if (!moves.length) return show($("timeline"));
  const { starts, length } = axis(moves, until);
  const share = (ms) => `${(100 * ms) / Math.max(1, length)}%`;
  const row = (move, nth) => {
    const from = move.steps[0].began - starts[nth];
    const end = move.ended || until;
    const last = move.steps.at(-1);
    const waitsFor = status?.progress?.in_flight?.find(({ bucket, vb }) => bucket === move.bucket && vb === move.vb)?.waiting_for;
    const bars = move.steps.map(({ step, began }, i) => {
      const took = Math.max(0, (move.steps[i + 1]?.began ?? end) - began);
      return h(`i.${phaseOf(step)}`, { title: `${step}: ${duration(took)}`, style: `left: ${share(began - from)}; width: ${share(took)}` });
    });
    return h("li",
      h("span.what", `vb ${move.vb} `, h("span.muted", name(move.from), " → ", name(move.to))),
      h("span.bars", { role: "img", "aria-label": bars.map((bar) => bar.title).join(", ") }, bars),
      move.unfinished ? h("span.bad", `ended at step ${last.step}`)
        : move.ended ? h("span.muted", `done in ${duration(end - move.steps[0].began)}`)
        : h("span", `${last.step}, ${duration(Math.max(0, end - last.began))}`),
      !move.ended && waitsFor && end - last.began > 2000 && h("span.waits.muted", `waiting for ${waitsFor}`));
  };
  show($("timeline"),
    h("h3", "Latest moves ", h("span.muted", `${duration(length)} of work, until ${time(until)}`)),
    h("ul.legend", Object.entries(phases).map(([phase, steps]) => h("li", h(`i.${phase}`), steps.join(", ")))),
    h("ol.moves", moves.map(row)),
    more > 0 && h("p.muted", `${number(more)} more under way`));
}

// steer names the rebalance that the reader was looking at: by now another one may run.
async function steer(id, how, reason = "") {
  show($("steered"), `Waiting for the manager to ${how} the rebalance…`);
  const isOver = id !== status.rebalance_id;
  try {
    const { outcome } = await request("POST", `rebalances/${encodeURIComponent(id)}/${how}?reason=${encodeURIComponent(reason)}`);
    missed = how === "stop" && (isOver || outcome !== "stopped") ? id : null;
    show($("steered"), missed && h("span.bad", `Nothing was stopped: that rebalance had already ended as ${outcome}. Any later one keeps running.`));
  } catch (error) {
    show($("steered"), h("span.bad", `Could not ${how} the rebalance: ${error.message}`));
  }
}

$("pause").addEventListener("click", () => steer(status.rebalance_id, status.state === "paused" ? "resume" : "pause"));
$("stop").addEventListener("click", () => {
  const [dialog, id] = [$("confirm"), status.rebalance_id];
  dialog.returnValue = $("reason").value = "";
  dialog.addEventListener("close", () => dialog.returnValue === "stop" && steer(id, "stop", $("reason").value), { once: true });
  dialog.showModal();
});
