// The end of the event log, with the same names as in the command's output.

import { $, causes, h, name, show } from "./dom.js";
import { time } from "./format.js";

export function showEvents(events) {
  show($("event-list"), events.toReversed().map(({ seq, ts, type, cause, ...fields }) =>
    h("li", h("time.muted", time(1000 * ts)), h(cause ? "b.bad" : "b", type),
      h("div", Object.entries(fields).map(([key, value]) => [h("span.field", h("span.muted", `${key} `), name(String(value))), " "]), causes(cause)))));
}
