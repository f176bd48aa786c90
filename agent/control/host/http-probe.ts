// The httpGet probe. It follows redirects on the same host, as the kubelet does. Its reader accepts
// what HAProxy's does, such as the bare line feeds of an xinetd script, so it cannot be the strict
// parser of the data path.

import type { Socket } from "node:net";
import type { ReadinessProbe } from "#agent/api/schema/probe.ts";
import { probeIdOf } from "#agent/policy/health-checks.ts";
import { openProbeConnection, type ProbeDial } from "./probe-connection.ts";

type HttpGet = NonNullable<ReadinessProbe["httpGet"]>;

/** The kubelet's limit. */
const REQUESTS_MAX = 10;
const RESPONSE_CHARS_MAX = 65_536;
const REDIRECTS = [301, 302, 303, 307, 308];
const STATUS_LINE = /^HTTP\/\d\.\d[ \t]+(\d{3})(?:\s|$)/;

/** Resolves to undefined if the probe passes, otherwise to a short reason. */
export async function probeHttp(
  { path = "/", httpHeaders = [], expectedStatuses }: HttpGet,
  first: ProbeDial,
  mayRedirectTo: (port: number) => boolean,
  signal: AbortSignal,
): Promise<string | undefined> {
  const authority = hostHeaderOf(httpHeaders) ?? probeIdOf(first.host, first.port);
  const fields = fieldsOf(httpHeaders.filter((header) => !isHost(header)));
  let request: ProbeRequest = { dial: first, authority, path };
  for (let count = 1; count <= REQUESTS_MAX; count++) {
    const socket = await openProbeConnection(request.dial, signal);
    socket.write(`GET ${request.path} HTTP/1.1\r\nHost: ${request.authority}\r\n${fields}\r\n`);
    const { status, location } = await readResponse(socket);
    socket.end();
    const isFollowed = expectedStatuses === undefined && REDIRECTS.includes(status);
    const next = isFollowed && redirected(request, location);
    if (!next || (next.dial.port !== first.port && !mayRedirectTo(next.dial.port)))
      return verdictOn(status, expectedStatuses, count > 1);
    request = next;
  }
  return `stopped after ${REQUESTS_MAX} redirects`;
}

function verdictOn(
  status: number,
  expected: HttpGet["expectedStatuses"],
  isRedirected: boolean,
): string | undefined {
  const passes = expected?.includes(status) ?? (status >= 200 && status < 400);
  return passes ? undefined : `status ${status}${isRedirected ? " after a redirect" : ""}`;
}

const isHost = ({ name }: { readonly name: string }): boolean => name.toLowerCase() === "host";
export const hostHeaderOf = (headers: HttpGet["httpHeaders"]): string | undefined =>
  headers?.findLast(isHost)?.value || undefined;

interface ProbeRequest {
  readonly dial: ProbeDial;
  /** The Host header. */
  readonly authority: string;
  readonly path: string;
}

/** As in the kubelet, a given header replaces a default one, and an empty value removes it. */
function fieldsOf(given: NonNullable<HttpGet["httpHeaders"]>): string {
  const defaults = { "User-Agent": "ironmesh-probe", Accept: "*/*", Connection: "close" };
  const isSame = (one: string, other: string): boolean => one.toLowerCase() === other.toLowerCase();
  const names = Object.keys(defaults);
  return [
    ...Object.entries(defaults).filter(([name]) => !given.some((one) => isSame(one.name, name))),
    ...given
      .filter(({ name, value }) => value || !names.some((one) => isSame(one, name)))
      .map(({ name, value = "" }) => [name, value]),
  ]
    .map(([name, value]) => `${name}: ${value}\r\n`)
    .join("");
}

/** The request for a redirect's target, at the same address. Undefined if it is on another host. */
function redirected({ dial, authority, path }: ProbeRequest, to: string): ProbeRequest | undefined {
  const from = URL.parse(`${dial.tls ? "https" : "http"}://${authority}${path}`);
  const url = from && to && URL.parse(to, from.href);
  if (!from || !url || !/^https?:$/.test(url.protocol)) return undefined;
  if (url.hostname !== from.hostname && nameIn(url.host) !== dial.host) return undefined;
  const isTls = url.protocol === "https:";
  const port = url.origin === from.origin ? dial.port : Number(url.port || (isTls ? 443 : 80));
  // One port has one scheme. Such a redirect is meant for a proxy in front of the app.
  if (port === dial.port && url.protocol !== from.protocol) return undefined;
  const other = {
    host: dial.host,
    port,
    tls: isTls ? { serverName: nameIn(url.host) } : undefined,
  };
  return {
    dial: port === dial.port ? dial : other,
    authority: url.origin === from.origin ? authority : url.host,
    path: `${url.pathname}${url.search}`,
  };
}

/** The host of `HOST:PORT`, without brackets. */
export const nameIn = (authority: string): string => authority.replace(/^\[|\]?(?::\d+)?$/g, "");

interface ProbeResponse {
  readonly status: number;
  /** Empty: none. */
  readonly location: string;
}

/** Resolves at the end of the final head. It reads on, because a close would break the app's writes. */
function readResponse(socket: Socket): Promise<ProbeResponse> {
  return new Promise((resolve, reject) => {
    let text = "";
    socket.on("error", reject);
    socket.on("close", () => reject(new Error("closed without a complete response")));
    socket.on("data", (bytes: Buffer) => {
      text += bytes.toString("latin1");
      const response = parseResponse(text);
      if (response === "invalid") reject(new Error("the response is not valid HTTP"));
      else if (response !== "need_more") resolve(response);
      if (text.length > RESPONSE_CHARS_MAX) socket.destroy(new Error("the headers are too long"));
    });
  });
}

/** Skips interim responses. Only the status line must be well-formed. */
function parseResponse(text: string): ProbeResponse | "need_more" | "invalid" {
  const heads = text.trimStart().split(/\n\r?\n/);
  const rest = heads.pop() ?? "";
  for (const head of heads) {
    const status = Number(STATUS_LINE.exec(head)?.[1] ?? 0);
    if (status < 100) return "invalid";
    if (status >= 200 || status === 101)
      return { status, location: /^location:(.*)/im.exec(head)?.[1]?.trim() ?? "" };
  }
  return "HTTP/".startsWith(rest.slice(0, 5)) ? "need_more" : "invalid";
}
