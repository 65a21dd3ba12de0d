// The end of the event log.

import { $, causes, h, show } from "./dom.js";
import { number, time } from "./format.js";

export function showEvents(events) {
  show($("event-list"), events.toReversed().map(({ at, text, cause, more, last }) =>
    h("li", h("time.muted", time(at)),
      h("div", h(cause ? "p.bad" : "p", text, more && h("span.muted", ` (and ${number(more)} more of this kind, the last at ${time(last)})`)), causes(cause)))));
}
