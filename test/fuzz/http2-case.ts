// Runs one HTTP/2 fuzz case. The agent and nghttp2 read the same side of a connection, and the
// agent's HTTP/1.1 output is compared with nghttp2's messages.

import type { TextEnd } from "#test/support/base/text-stream.ts";
import { Http2End } from "#test/support/http/http2-end.ts";
import { ClientHop, ServerHop } from "#test/support/http/http2-hop.ts";
import { type NaiveParsed, takeMessage } from "#test/support/http/naive-exchange.ts";
import { bytesOfLatin1, latin1 } from "#test/support/http/naive-http1.ts";
import { Generator } from "./http1-messages.ts";
import { FrameWriter, mutate, request, response, write } from "./http2-frames.ts";
import { type FoundMessage, type FrameSample, readByNghttp2 } from "./nghttp2.ts";

export interface Http2Case extends FrameSample {
  readonly splits: boolean;
}
/** A message in a normalized form that can be compared. */
type Summary = readonly unknown[];
export interface Ran extends Http2Case {
  readonly passed: readonly Summary[];
}

const PREFACE_BYTES = 24;
const SETTINGS_BYTES = 9;

/** Generates a client's bytes: requests on streams 1, 3 and so on. */
export function requestsCase(seed: number): Http2Case {
  const g = new Generator(seed);
  const writer = new FrameWriter(g);
  writer.preface();
  const count = 1 + g.below(3);
  for (let i = 0; i < count; i++) {
    if (g.chance(0.2)) writer.noise(2 * i + 1, false);
    write(writer, g, 2 * i + 1, request(g, `id-${i}`));
  }
  return { ...mutated(g, writer, PREFACE_BYTES + SETTINGS_BYTES), said: "client", methods: [] };
}

/** Generates an app's bytes: responses to requests with the case's `methods`. */
export function responsesCase(seed: number): Http2Case {
  const g = new Generator(seed);
  const writer = new FrameWriter(g);
  writer.settings();
  const methods = Array.from({ length: 1 + g.below(3) }, () => g.one(["GET", "GET", "HEAD"]));
  const ids = methods.map((_, i) => 2 * i + 1);
  for (const id of g.chance(0.5) ? ids : ids.reverse()) {
    if (g.chance(0.2)) writer.noise(id, false);
    if (g.chance(0.2)) writer.headers(id, [[":status", g.one(["100", "102", "103"])]], false);
    write(writer, g, id, response(g, `id-${id}`));
  }
  return { ...mutated(g, writer, SETTINGS_BYTES), said: "server", methods };
}

function mutated(g: Generator, writer: FrameWriter, from: number) {
  const bytes = g.chance(0.4) ? mutate(g, writer.bytes, from) : writer.bytes;
  return { text: latin1(bytes), splits: g.chance(0.5) };
}

/** Feeds the case to an agent, and records the messages that it forwards. */
export function run(one: Http2Case): Ran {
  return { ...one, passed: one.said === "client" ? requestsPassed(one) : responsesPassed(one) };
}

/** An end that sends no automatic frames, such as acknowledgements. */
function silentEnd(role: "client" | "server"): Http2End {
  const end = new Http2End(role, true);
  end.isPolite = false;
  return end;
}

function requestsPassed({ text, splits }: Http2Case): Summary[] {
  const client = silentEnd("client");
  const hop = new ServerHop({ splits, response: false }, client);
  client.end.send(bytesOfLatin1(text));
  hop.pass(2_000);
  const passed: Summary[] = [];
  for (const app of hop.apps) {
    const taken = takeMessage(app.text, "request");
    if (taken?.isWhole === true) passed.push(summarizeRequest(taken));
    else if (taken === undefined && app.text !== "" && app.closed?.is !== "failed")
      throw new Error(`the app got what is no request: ${JSON.stringify(app.text)}`);
  }
  client.end.stream?.reset();
  hop.expectNothingLeft();
  return passed;
}

function responsesPassed({ text, splits, methods }: Http2Case): Summary[] {
  const hop = new ClientHop({ splits }, () => silentEnd("server"));
  const clients = methods.map((method) => {
    const client = hop.dial();
    client.send(`${method} / HTTP/1.1\r\nhost: server\r\n\r\n`);
    hop.pass(50);
    return { method, client };
  });
  hop.app().end.send(bytesOfLatin1(text));
  hop.pass(2_000);
  const passed: Summary[] = [];
  for (const { method, client } of clients) {
    const summary = finalResponse(client, method);
    if (summary !== undefined) passed.push(summary);
  }
  for (const { client } of clients) client.stream?.reset();
  for (const app of hop.apps) app.end.stream?.reset();
  hop.expectNothingLeft();
  return passed;
}

/**
 * The app's final response, skipping interim ones. Undefined if it is incomplete or a local reply.
 */
function finalResponse(client: TextEnd, method: string): Summary | undefined {
  for (let rest = client.text; rest !== ""; ) {
    const taken = takeMessage(rest, "response", method);
    if (taken === undefined && client.closed?.is === "failed") return undefined;
    if (taken === undefined)
      throw new Error(`a client got what is no answer: ${JSON.stringify(rest)}`);
    rest = taken.rest;
    if (taken.line[1].startsWith("1")) continue;
    const isOwn = taken.fields.some(([name]) => name === "x-answer");
    return isOwn && taken.isWhole ? summarizeResponse(taken) : undefined;
  }
  return undefined;
}

/**
 * Fields that the agent adds, or that have another form in the other HTTP version. Includes
 * x-request-id, which the agent may generate.
 */
const ADDED =
  /^(x-ironmesh-scheme|x-forwarded-client-cert|x-forwarded-for|host|transfer-encoding|connection|x-request-id|server|date|:.*)$/;

function joined(all: readonly (readonly [string, string])[], content: string): string[] {
  const fields = all.filter(
    ([name, value]) =>
      !ADDED.test(name) && !(name === "content-length" && value === String(content.length)),
  );
  const cookies = fields.filter(([name]) => name === "cookie").map(([, value]) => value);
  const others = fields
    .filter(([name]) => !/^(cookie|te)$/.test(name))
    .map((pair) => pair.join("="));
  if (fields.some(([name]) => name === "te")) others.push("te"); // a repeated te counts once
  return [...others, cookies.join("; ")].sort();
}

function summarizeRequest({ line, fields, content }: NaiveParsed): Summary {
  const host = fields.find(([name]) => name === "host")?.[1] ?? "";
  return [line[0], host, joined(fields, content), content, true];
}

function summarizeResponse({ line, fields, content }: NaiveParsed): Summary {
  return [line[1], joined(fields, content), content, true];
}

function summarizeFound(
  { id, fields, content, isWhole }: FoundMessage,
  { methods }: FrameSample,
): Summary {
  const of = (name: string): string => fields.find(([n]) => n === name)?.[1] ?? "";
  // In HTTP/1.1 such a response is complete with its head.
  const isBodiless = methods[(id - 1) / 2] === "HEAD" || /^(204|304)$/.test(of(":status"));
  if (isBodiless) return [of(":status"), joined(fields, ""), "", true];
  // In HTTP/1.1 a body of the declared length is complete, regardless of how the stream ends
  // afterwards.
  const isByLength = Number(of("content-length") || Number.NaN) === content.length;
  const whole = isWhole || isByLength;
  const status = of(":status");
  return status === ""
    ? [of(":method"), of(":authority") || of("host"), joined(fields, content), content, whole]
    : [status, joined(fields, content), content, whole];
}

interface Reading {
  readonly summaries: readonly Summary[];
  /**
   * nghttp2 ended the connection or failed internally, so it may not have read everything. It fails
   * with INTERNAL_ERROR on ALTSVC, which is an unknown frame to the agent.
   */
  readonly gaveUp: boolean;
  readonly hasCompressionError: boolean;
}

const read = (all: readonly FrameSample[]): Reading[] =>
  readByNghttp2(all).map(({ messages, faults }, i) => ({
    summaries: messages.map((message) => summarizeFound(message, all[i] as FrameSample)),
    gaveUp: faults.some((fault) => fault.startsWith("7 ") || fault.endsWith(" 2")),
    hasCompressionError: faults.some((fault) => fault.endsWith(" 9")),
  }));
const has = ({ summaries }: Reading, one: Summary): boolean =>
  summaries.some((other) => Bun.deepEquals(one, other));
/**
 * A request without :authority and host, like HAProxy's health checks. RFC 9113 8.3.1 allows it,
 * and nghttp2 does not.
 */
const isNameless = (summary: Summary): boolean => summary.length === 5 && summary[1] === "";
/**
 * Attempts per case. About one in 200 runs in Node ends with a spurious COMPRESSION_ERROR (seen
 * with Node 20.20).
 */
const READINGS = 5;

/**
 * Throws if nghttp2 does not find a message that the agent forwarded. Returns the number of
 * matching messages. A mismatch is tolerated if nghttp2 ended the connection. It does so for some
 * stream errors of RFC 9113 (5.1, 8.1.1: DATA after END_STREAM or before HEADERS).
 */
export function compareWithNghttp2(all: readonly Ran[]): number {
  const named = all.map((one) => ({ ...one, passed: one.passed.filter((it) => !isNameless(it)) }));
  const count = (cases: readonly Ran[]): number => cases.flatMap(({ passed }) => passed).length;
  let missing = readMissing(named);
  const isDoubtful = ({ reading }: { reading: Reading }) =>
    !reading.gaveUp || reading.hasCompressionError;
  // Node starts slowly, so all cases share each further attempt.
  for (let times = 1; times < READINGS && missing.some(isDoubtful); times++)
    missing = readMissing(missing);
  const mismatch = missing.find(({ reading }) => !reading.gaveUp);
  if (mismatch === undefined) return count(named) - count(missing);
  const { passed, reading, ...one } = mismatch;
  throw new Error(`${JSON.stringify({ passed, told: reading.summaries })}: ${JSON.stringify(one)}`);
}

/** Returns the cases in which nghttp2 does not find some messages, with only those messages. */
function readMissing(all: readonly Ran[]): (Ran & { readonly reading: Reading })[] {
  return read(all).flatMap((reading, i) => {
    const one = all[i] as Ran;
    const passed = one.passed.filter((message) => !has(reading, message));
    return passed.length > 0 ? [{ ...one, passed, reading }] : [];
  });
}
