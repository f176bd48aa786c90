// Runs one case of the HTTP/1.1 proxy fuzz. A client's bytes and an app's responses go through the
// data plane, and the output at both ends is checked. The reference parser is naive-exchange.ts,
// which shares no code with the codec.

import type { TextEnd } from "#test/support/base/text-stream.ts";
import {
  endToEnd,
  type NaiveParsed,
  normalizedTarget,
  requestsTunnel,
  takeMessage,
} from "#test/support/http/naive-exchange.ts";
import { Hop, type HopOptions } from "#test/support/http/one-hop.ts";
import type { Sample } from "./llhttp.ts";

export interface ProxyCase {
  /** The client's bytes, in Latin-1. */
  readonly client: string;
  /**
   * The app's responses, in the order in which requests arrive. The last one is repeated for
   * further requests.
   */
  readonly answers: readonly AppResponse[];
  readonly travel: NonNullable<HopOptions["travel"]>;
  readonly way: NonNullable<HopOptions["way"]>;
  /** Seeds the simulated network: where bytes are split and when they arrive. */
  readonly seed: number;
}
export interface AppResponse {
  readonly text: string;
  /** The app responds as soon as it has the request head. */
  readonly isEarly: boolean;
  /** The app half-closes after the response. */
  readonly ends: boolean;
}

const sampleOf = (kind: Sample["kind"], method: string, text: string): Sample => ({
  kind,
  method,
  text,
});

interface Seen {
  request: NaiveParsed;
  /** The request's bytes, as far as they have arrived. */
  raw: string;
  /** The app responded before the request was complete. */
  wasEarly: boolean;
  /** The app's response to it. */
  output: string;
  end: TextEnd;
}

const QUICK = {
  headerTimeoutMs: 2_000,
  bodyTimeoutMs: 1_500,
  streamIdleTimeoutMs: 2_500,
  idleTimeoutMs: 4_000,
};
/** Fields the agent adds to a request. */
const ADDED = /^(x-request-id|connection|te|upgrade|x-forwarded-client-cert|x-forwarded-for)=/;

class App {
  readonly seen: Seen[] = [];
  readonly #responses: readonly AppResponse[];
  /** Half-closes the connection once the given output has been sent. */
  readonly #endBehind: (end: TextEnd, output: string) => void;
  /** Per connection: the unparsed text, and the incomplete request. */
  readonly #left = new Map<TextEnd, { text: string; open: Seen | undefined; isTunnel: boolean }>();
  tunnelled = "";

  constructor(
    responses: readonly AppResponse[],
    endBehind: (end: TextEnd, output: string) => void,
  ) {
    this.#responses = responses;
    this.#endBehind = endBehind;
  }

  /** Parses the received bytes and returns the text to send. */
  receive(end: TextEnd): string {
    const state = this.#left.get(end) ?? { text: "", open: undefined, isTunnel: false };
    this.#left.set(end, state);
    state.text += end.take();
    let output = "";
    for (;;) {
      if (state.isTunnel) {
        this.tunnelled += state.text;
        state.text = "";
        return output;
      }
      const request = takeMessage(state.text, "request");
      if (request === undefined) return output;
      const seen = state.open ?? { request, raw: "", wasEarly: false, output: "", end };
      if (state.open === undefined) this.seen.push(seen);
      state.open = seen;
      seen.request = request;
      seen.raw = state.text.slice(0, state.text.length - request.rest.length);
      output += this.#respond(seen);
      if (!request.isWhole) return output;
      state.text = request.rest;
      state.open = undefined;
      state.isTunnel = requestsTunnel(request) && seen.output.startsWith("HTTP/1.1 101");
    }
  }

  #respond(seen: Seen): string {
    const response = this.#responses[Math.min(this.seen.length, this.#responses.length) - 1];
    const isDue = seen.request.isWhole || response?.isEarly === true;
    if (response === undefined || seen.output !== "" || !isDue) return "";
    seen.wasEarly = !seen.request.isWhole;
    seen.output = response.text;
    if (response.ends) this.#endBehind(seen.end, response.text);
    return response.text;
  }

  /** The bytes of each connection that did not parse as a request. */
  leftOver(): { text: string; end: TextEnd }[] {
    return [...this.#left].map(([end, state]) => ({
      text: state.open === undefined ? state.text : "",
      end,
    }));
  }
}

function check(claim: boolean, what: string, ...facts: unknown[]): void {
  if (!claim) throw new Error(`${what}: ${JSON.stringify(facts)}`);
}
const checkSame = (found: unknown, wanted: unknown, what: string): void =>
  check(JSON.stringify(found) === JSON.stringify(wanted), what, found, wanted);

/**
 * Runs the case and throws if an invariant fails. Returns the numbers of forwarded requests and
 * complete responses, and those messages as samples.
 */
export function runCase(one: ProxyCase): { passed: number; responded: number; samples: Sample[] } {
  const { travel, way, seed } = one;
  // Uses virtual time. A microtask would run only after all cases, and retain each case's fixture
  // until then.
  const app = new App(one.answers, (end, output) => {
    hop.mesh.clock.after(travel === "bytes" ? output.length : 0, () => end.end());
  });
  const hop: Hop = new Hop((end) => app.receive(end) || undefined, {
    travel,
    way,
    seed,
    config: QUICK,
    accessLog: "on",
  });
  hop.send(one.client);
  hop.pass(3_000);
  hop.client.end();
  hop.pass(6_000);
  checkRequests(one, app);
  const responses = checkResponses(one, hop, app);
  const text = hop.client.text;
  hop.expectNothingLeft();
  check(hop.client.text === text, "said more to a client that is gone");
  const whole = app.seen.filter((seen) => seen.request.isWhole);
  const requests = whole.map(({ request, raw }) => sampleOf("request", request.line[0], raw));
  return {
    passed: app.seen.length,
    responded: responses.length,
    samples: [...requests, ...responses],
  };
}

/**
 * Checks that every request that the app received was sent by the client, in the same order. A
 * request may be missing if its connection broke.
 */
function checkRequests(one: ProxyCase, app: App): void {
  const all = messagesIn(one.client);
  const known = new Set(all.map(idOf));
  let at = -1;
  let lastId: string | undefined;
  for (const { request, wasEarly, end } of app.seen) {
    const id = idOf(request);
    // An equal id is a retry after a pooled connection failed.
    if (id !== lastId) {
      at = all.findIndex(
        (sent, i) => i > at && (idOf(sent) ?? id) === id && !(known.has(id) && idOf(sent) !== id),
      );
    }
    lastId = id;
    const sent = all[at];
    if (sent === undefined) throw new Error(`the client never sent ${JSON.stringify(request)}`);
    checkHead(sent, request);
    if (request.isWhole) {
      check(sent.isWhole, "passed as whole what is not", sent, request);
      checkSame(request.body, sent.body, "another body");
    } else {
      check(
        sent.body.startsWith(request.body),
        "another beginning of a body",
        request.body,
        sent.body,
      );
      const isCut = end.closed !== undefined || end.hasEnded;
      check(isCut, "a request was left unfinished on a living connection", wasEarly, request);
    }
  }
  for (const { text, end } of app.leftOver()) {
    check(text === "" || end.closed?.is === "failed", "the app is left with half a head", text);
  }
}

function checkHead(sent: NaiveParsed, request: NaiveParsed): void {
  const version = sent.fields.some(([name]) => name === "host") ? "HTTP/1.1" : "HTTP/1.0";
  checkSame(
    request.line,
    [sent.line[0], normalizedTarget(sent.line[0], sent.line[1]), version],
    "another request line",
  );
  const isOld = sent.line[2] === "HTTP/1.0";
  const wanted = endToEnd(sent.fields).filter(
    (field) => !ADDED.test(field) && !(isOld && field.startsWith("expect=")),
  );
  const found = request.fields.map(([name, value]) => `${name}=${value}`);
  checkSame(
    found.filter((field) => !ADDED.test(field)),
    wanted,
    "other fields",
  );
  const has = (pattern: RegExp): boolean => found.some((field) => pattern.test(field));
  check(has(/^upgrade=/) === requestsTunnel(sent), "Upgrade passed or was lost", sent, request);
  check(!has(/^x-forwarded-client-cert=.*forged/), "a forged identity passed", request);
  check(!has(/^te=(?!trailers$)/i), "TE passed", request);
}

/**
 * Checks that the client's responses are in request order, and that each is the app's response to
 * that request or a local reply.
 */
function checkResponses(one: ProxyCase, hop: Hop, app: App): Sample[] {
  const accounts = new RequestsByRecord(app);
  const { client, server } = hop.mesh;
  // With two agents, the access log of the client's agent describes the client's responses.
  const records = (one.way === "inbound" ? server : client).records();
  const peers = one.way === "mesh" ? server.records() : [];
  let rest = hop.client.text;
  const responses: Sample[] = [];
  for (const record of records) {
    const tries = accounts.of(record);
    const details = String(record["response_code_details"]);
    const code = record["response_code"];
    const method = String(record["method"] ?? "GET");
    const isPeers = peers.some((other) => other["response_code"] === code && !isApps(other));
    if (isApps(record) && startsWithAppResponse(rest, tries)) {
      const before = takeInterims(rest, tries);
      rest = takeAppResponse(rest, tries);
      responses.push(sampleOf("response", method, before.slice(0, before.length - rest.length)));
      if (code === 101) rest = takeTunnel(rest, tries);
    } else if (isCut(details)) {
      checkCut(hop, rest, tries);
      rest = "";
    } else {
      check(!isApps(record) || isPeers, "no answer of the app", rest, tries, record);
      rest = takeLocalReply(rest, method, code, tries);
    }
  }
  check(rest === "", "bytes behind the last answer", rest, hop.client.text, records);
  return responses;
}

const isApps = (record: Record<string, unknown>): boolean =>
  record["response_code_details"] === "via_upstream";

function wasOffered({ request, output }: Seen): boolean {
  const list = (message: NaiveParsed | undefined): string[] =>
    (message?.fields ?? [])
      .filter(([name]) => name === "upgrade")
      .flatMap(([, value]) => value.toLowerCase().split(/[ \t]*,[ \t]*/));
  const offers = list(request);
  return list(finalOf(output, request.line[0])).every((one) => offers.includes(one));
}

/** The client had disconnected, or part of a response was already sent. */
const isCut = (details: string): boolean =>
  details.includes("after_response_started") || details === "downstream_remote_disconnect";

const startsWithAppResponse = (text: string, tries: readonly Seen[]): boolean =>
  tries.some((seen) => matchResponse(text, seen, tries) !== undefined);

function takeAppResponse(text: string, tries: readonly Seen[]): string {
  for (const seen of tries) {
    const taken = matchResponse(text, seen, tries);
    if (taken !== undefined) return taken.rest;
  }
  throw new Error("asked of an answer that is none");
}

function takeTunnel(text: string, tries: readonly Seen[]): string {
  check(tries.some(wasOffered), "a tunnel that was not offered", tries);
  check(
    tries.some((seen) => seen.output.endsWith(text)),
    "a tunnel said something else",
    text,
  );
  return "";
}

const idOf = ({ fields }: NaiveParsed): string | undefined =>
  fields.find(([name]) => name === "x-request-id")?.[1];

/** Parses requests up to and including the first incomplete one. */
function messagesIn(client: string): NaiveParsed[] {
  const all: NaiveParsed[] = [];
  let taken = takeMessage(client, "request");
  while (taken !== undefined) {
    all.push(taken);
    taken = taken.isWhole ? takeMessage(taken.rest, "request") : undefined;
  }
  return all;
}

/** Finds the app's requests that belong to an access record: one, or more if it was retried. */
class RequestsByRecord {
  readonly #seen: readonly Seen[];

  constructor(app: App) {
    this.#seen = app.seen;
  }

  of(record: Record<string, unknown>): Seen[] {
    const id = record["request_id"];
    if (record["upstream_cluster"] === undefined || id === undefined) return [];
    return this.#seen.filter(({ request }) => asciiOf(idOf(request)) === asciiOf(id));
  }
}

/** The log decodes UTF-8 and replaces invalid bytes, whereas the app's bytes are in Latin-1. */
const asciiOf = (id: unknown): string => String(id).replace(/[\x80-\uffff]+/g, "?");

/** Strips leading interim responses, and checks that the app sent each. */
function takeInterims(text: string, tries: readonly Seen[]): string {
  let rest = text;
  for (;;) {
    const taken = takeMessage(rest, "response");
    if (taken === undefined || !/^1(?!01)/.test(taken.line[1])) return rest;
    const isApps = tries.some((seen) =>
      seen.output.includes(` ${taken.line[1]} ${taken.line[2]}\r\n`),
    );
    check(isApps, "an interim answer of nobody's", taken);
    checkHop(taken);
    rest = taken.rest;
  }
}

function checkHop(taken: NaiveParsed): void {
  check(taken.line[0] === "HTTP/1.1", "another's version", taken);
  const names = taken.fields.map(([name]) => name);
  const isLeft = ["keep-alive", "proxy-connection", "x-one"].some((name) => names.includes(name));
  check(!isLeft, "a field of another hop", taken);
}

function takeLocalReply(
  text: string,
  method: string,
  code: unknown,
  tries: readonly Seen[],
): string {
  const taken = takeMessage(takeInterims(text, tries), "response", method);
  check(
    taken?.isWhole === true && Number(taken.line[1]) === code,
    "not the answer that was recorded",
    code,
    text,
  );
  return taken?.rest ?? "";
}

/**
 * Matches the response to `seen` at the start of `text`. Returns the rest, or undefined if it does
 * not match.
 */
function matchResponse(
  text: string,
  seen: Seen,
  tries: readonly Seen[],
): { rest: string } | undefined {
  const [method] = seen.request.line;
  const found = takeMessage(takeInterims(text, tries), "response", method);
  const output = finalOf(seen.output, method);
  if (found === undefined || output === undefined || !output.isWhole) return undefined;
  const isSameHead =
    JSON.stringify([found.line[1], found.line[2], plain(found)]) ===
    JSON.stringify([output.line[1], output.line[2], plain(output)]);
  if (isSameHead && found.body === output.body && found.isWhole) return found;
  // An HTTP/1.0 client gets the body without chunked framing.
  const isOld =
    found.body === output.content &&
    plain(output).some((field) => field.startsWith("transfer-encoding="));
  const untransferred = plain(output).filter((field) => !field.startsWith("transfer-encoding="));
  return isOld && JSON.stringify(plain(found)) === JSON.stringify(untransferred)
    ? found
    : undefined;
}

function finalOf(output: string, method: string): NaiveParsed | undefined {
  let taken = takeMessage(output, "response", method);
  while (taken !== undefined && /^1(?!01)/.test(taken.line[1]))
    taken = takeMessage(taken.rest, "response", method);
  return taken;
}

const plain = ({ fields }: NaiveParsed): string[] => endToEnd(fields);

/**
 * Checks a response that was aborted midway: the connection was reset, and the partial body is the
 * app's.
 */
function checkCut(hop: Hop, text: string, tries: readonly Seen[]): void {
  check(hop.wasCut, "an answer that is not whole was not cut", text);
  const rest = takeInterims(text, tries);
  const found = takeMessage(rest, "response", tries.at(-1)?.request.line[0]);
  if (found === undefined) return;
  const isPart = tries.some((seen) => {
    const output = finalOf(seen.output, seen.request.line[0]);
    return (
      output !== undefined &&
      (output.body.startsWith(found.body) || output.content.startsWith(found.body))
    );
  });
  check(
    isPart,
    "what was cut is not the app's",
    found,
    tries.map((seen) => seen.output),
  );
}
