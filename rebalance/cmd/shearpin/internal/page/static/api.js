// Talks to the manager. EventSource cannot send a token, and one in the address would end up in logs, so the stream is read by hand.

// The manager sends something every two seconds.
const silenceLimit = 7000;
// It answers a stop when the rebalance has ended, within its own limit of ten minutes.
const requestLimit = 620_000;

export const token = {
  get: () => sessionStorage.getItem("token"),
  set: (value) => (value ? sessionStorage.setItem("token", value) : sessionStorage.removeItem("token")),
};

// Refusal is an error that the manager has answered with.
export class Refusal extends Error {
  constructor({ code, text, leader }) {
    super(text);
    this.code = code;
    this.leader = leader;
  }
}

async function send(method, path, signal) {
  const headers = { "Content-Type": "application/json" };
  // A header has bytes, and a token's file has UTF-8.
  if (token.get()) headers.Authorization = `Bearer ${String.fromCharCode(...new TextEncoder().encode(token.get()))}`;
  // Without a policy of its own, the page's would make the Origin "null".
  const answer = await fetch(`api/v1/${path}`, { method, headers, signal, cache: "no-store", referrerPolicy: "same-origin" });
  if (answer.ok) return answer;
  const body = await answer.json().catch(() => null); // a proxy's error is no JSON
  throw new Refusal(body?.error ?? { text: `HTTP status ${answer.status}` });
}

// ask returns the manager's answer. The browser's own errors, such as "signal timed out", don't say who has failed to answer.
async function ask(method, path, limit, ...stops) {
  try {
    return await (await send(method, path, AbortSignal.any([...stops, AbortSignal.timeout(limit)]))).json();
  } catch (error) {
    if (error instanceof Refusal) throw error;
    throw new Error(error.name === "TimeoutError" ? `the manager has not answered within ${limit / 1000} s` : "the manager does not answer");
  }
}

export const request = (method, path) => ask(method, path, requestLimit);

// read asks for something that the manager answers quickly, and gives up when stop is aborted.
export const read = (path, stop) => ask("GET", path, silenceLimit, stop);

export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

// listen calls hear with the name and data of each event, and alive for every sign of life. It only ends by throwing why.
export async function listen(stop, hear, alive) {
  const own = new AbortController();
  const end = () => own.abort();
  stop.addEventListener("abort", end);
  let silence = setTimeout(end, silenceLimit);
  try {
    const reader = (await send("GET", "live", own.signal)).body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ""; ; ) {
      const { value, done } = await reader.read();
      if (done) throw new Error("the stream has ended");
      clearTimeout(silence);
      silence = setTimeout(end, silenceLimit);
      alive();
      const events = (rest + value).split("\n\n");
      rest = events.pop();
      for (const [first, second] of events.map((event) => event.split("\n"))) {
        if (second) hear(first.slice("event: ".length), JSON.parse(second.slice("data: ".length)));
      }
    }
  } finally {
    clearTimeout(silence);
    stop.removeEventListener("abort", end);
    end();
  }
}

// linkTo is the address of another manager's page. All managers know the same tokens. With follow, a standby passes the browser on.
export const linkTo = (manager, follow) => `${manager}/#token=${encodeURIComponent(token.get() ?? "")}${follow ? "&follow" : ""}`;

// answers reports whether another manager runs. The browser hides its answer.
export const answers = (manager) =>
  fetch(`${manager}/healthz`, { mode: "no-cors", cache: "no-store", signal: AbortSignal.timeout(2000) }).then(() => true, () => false);
