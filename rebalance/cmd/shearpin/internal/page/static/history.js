// The last quarter of an hour, and the stories of automatic failovers.

import { $, h, name, show } from "./dom.js";
import { number, time } from "./format.js";

const series = [
  ["ops", "Operations per second", "note"],
  ["no_active", "Vbuckets without an active", "critical"],
  ["missing", "Missing replicas", "warning"],
];

export function showHistory({ from, until, step, samples, marks }) {
  const percent = (ms) => `${(100 * ms) / (until - from)}%`;
  show($("graphs"), series.map(([key, title, level]) => {
    const top = Math.max(0, ...samples.map((sample) => sample[key]));
    const now = samples.at(-1)?.[key] ?? 0;
    return h(`figure.${level}`, { "data-series": key },
      h("figcaption", title, " ", h("b", number(now)), h("span.muted", ` peak ${number(top)}`)),
      h("div.plot", { role: "img", "aria-label": `${title}: now ${number(now)}, peak ${number(top)}` },
        samples.map((sample) => h("i", {
          style: `left:${percent(sample.at - from)};width:${percent(step)};height:${(100 * sample[key]) / (top || 1)}%`,
        })),
        marks.map(({ at, text }) => h("u", { style: `left:${percent(at - from)}`, title: `${time(at)} ${text}` }))),
      h("p.axis.muted", h("span", time(from)), h("span", time(until))));
  }));
  show($("marks"), marks.slice(-8).map(({ at, text }) => h("li", h("span.muted", time(at)), " ", name(text))));
}

export function showIncidents({ incidents = [] }) {
  $("incidents").hidden = incidents.length === 0;
  show($("incident-list"), incidents.map(({ nodes, refused, steps, to_do: toDo }) =>
    h("article", h("h3", refused ? "Refused: " : "Failed over: ", name(nodes.join(", "))),
      h("ol.story", steps.map(({ at, text }) => h("li", h("span.muted", time(at)), h("span", text)))),
      toDo && h("p", h("b", "Left to do: "), toDo.split(":  ").map((part, i) => (i ? [": ", h("code", part)] : part))))));
}
