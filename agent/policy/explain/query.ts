// Evaluates `meshctl explain --from A --to B`. Resolves the names to identities and ports, and
// explains the call for each workload that it may reach.

import type { ExplainResponse, ExplainResult } from "#agent/api/messages/decision.ts";
import { claimPathOf, isHostHeader } from "#agent/api/schema/policy-values.ts";
import type { ExplainError, ExplainQuery } from "#agent/api/session/explain.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { barePath, reachedPort } from "#agent/policy/authz/clauses.ts";
import { userIn } from "#agent/policy/authz/recorded-claims.ts";
import { portOf } from "#agent/policy/gateway-ports.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { isMeshHost } from "#agent/policy/match/hosts.ts";
import { type Caller, headerReader, type RequestView } from "#agent/policy/request-view.ts";
import {
  type CompiledWorkload,
  type Directory,
  findCaller,
  findTarget,
  type KnownCaller,
  type KnownService,
  type KnownTarget,
  type KnownWorkload,
} from "./directory.ts";
import { explain } from "./explain.ts";
import { pluginNotes } from "./plugin-notes.ts";

/** Maximum workloads explained per service, because each may need a compile of its host. */
export const RESULTS_MAX = 16;

/**
 * Only a client's agent names the service. Without one, the call could be for any service on that
 * port.
 */
const serviceNamedBy = ({ identity }: Caller, service: string | undefined): string | undefined =>
  identity === undefined ? undefined : service;

export function explainQuery(
  directory: Directory,
  query: ExplainQuery,
): Result<ExplainResponse, ExplainError> {
  const problem = queryProblem(query);
  if (problem !== undefined) return err(problem);
  const caller = findCaller(directory, query.from);
  if (!caller.ok) return caller;
  const target = findTarget(directory, query.to);
  if (!target.ok) return target;
  const candidates = candidatesOf(directory, target.value);
  if (candidates.length === 0) return err(notHere(query.to, target.value));
  const port = calledPort(candidates, target.value.service, query);
  if (!port.ok) return port;
  const { identity, address, note } = caller.value;
  const client: Caller = { identity, address: query.address ?? address ?? "" };
  const namedService = serviceNamedBy(client, target.value.service?.host);
  const sender = compiledCaller(directory, caller.value);
  const results: ExplainResult[] = [];
  for (const candidate of candidates) {
    const found = inboundPort(candidate, target.value.service, port.value);
    if (found === undefined) continue;
    const request = requestOf(found, query);
    if (!request.ok) return request;
    const service = serviceOf(candidate, found, target.value.service);
    const authority = query.host ?? authorityOf(directory, service, port.value);
    const input = {
      caller: client,
      destination: reachedPort(found, addressOf(directory, candidate), namedService),
      request: request.value && { ...request.value, authority },
      service,
      serverName: nameIn(query),
    };
    const { workload } = candidate.compiled;
    const explanation = explain(workload, found, input);
    const call = { service: namedService, authority: input.request?.authority };
    const notes = [
      ...explanation.notes,
      ...pluginNotes(sender, "outbound", { ...call, port: port.value }),
      ...pluginNotes(workload, "inbound", { ...call, port: found.appPort }),
    ];
    results.push({ hosts: candidate.known.hosts, explanation: { ...explanation, notes } });
  }
  const { epoch, version } = directory;
  const more = target.value.workloads.length - RESULTS_MAX;
  const notes = [
    ...(note === undefined ? [] : [note]),
    ...(more > 0 ? [`${more} further workloads behind it are not shown`] : []),
    ...unavailableNotes(target.value, candidates),
    ...gatewayNotes(directory, caller.value.host, candidates),
  ];
  return ok({ epoch, version, results, notes });
}

const compiledCaller = (directory: Directory, { host, workload }: KnownCaller) =>
  host === undefined || workload === undefined
    ? undefined
    : directory.compiled(host, workload)?.workload;

/** The address at which mesh clients dial the workload. */
const addressOf = ({ hosts }: Directory, { known }: Candidate): string | undefined =>
  hosts.find(({ name }) => known.hosts.includes(name))?.address;

/** Notes the target hosts that the client's host reaches only through a network gateway. */
function gatewayNotes(
  directory: Directory,
  from: string | undefined,
  candidates: readonly Candidate[],
) {
  if (from === undefined) return [];
  const hosts = [...new Set(candidates.flatMap(({ known }) => known.hosts))].slice(0, RESULTS_MAX);
  return hosts.flatMap((to) => {
    const gateways = directory
      .gatewaysBetween(from, to)
      .map(({ address, port }) => `${address} port ${port}`);
    if (gateways.length === 0) return [];
    return `calls from ${from} reach ${to}, in another network, by its gateway ${gateways.join(" or ")}`;
  });
}

interface Candidate {
  readonly known: KnownWorkload;
  readonly compiled: CompiledWorkload;
}

/** Compiles each workload for one host only, because it has the same policies on all of them. */
function candidatesOf(directory: Directory, { workloads }: KnownTarget): Candidate[] {
  return workloads.slice(0, RESULTS_MAX).flatMap((known) => {
    for (const host of known.hosts) {
      const compiled = directory.compiled(host, known);
      if (compiled !== undefined) return [{ known, compiled }];
    }
    return [];
  });
}

function unavailableNotes({ workloads }: KnownTarget, candidates: readonly Candidate[]): string[] {
  const left = workloads
    .slice(0, RESULTS_MAX)
    .filter((one) => !candidates.some(({ known }) => known === one));
  const names = left.map(({ namespace, name, hosts }) => `${namespace}/${name}${onHosts(hosts)}`);
  return left.length === 0
    ? []
    : [`the policies of these workloads are not known here: ${names.slice(0, 8).join(", ")}`];
}

const onHosts = (hosts: readonly string[]): string =>
  hosts.length === 0 ? "" : ` (on ${hosts.slice(0, 4).join(", ")})`;

function notHere(to: string, { workloads, service }: KnownTarget): ExplainError {
  if (workloads.length === 0 && service !== undefined && !isMeshHost(service))
    return {
      code: "not_here",
      message: `${JSON.stringify(to)} is a ServiceEntry with no mesh workload behind it: it has no agent, so no policy is enforced`,
      hint: "`meshctl config endpoints` on the calling host shows where calls go",
    };
  if (workloads.length === 0)
    return {
      code: "not_here",
      message: `no workload of the mesh is behind ${JSON.stringify(to)}: it has no agent, so no policy is enforced`,
      hint: "declare it in a Workload, on a host that has joined",
    };
  const hosts = [...new Set(workloads.flatMap((one) => one.hosts))];
  return {
    code: "not_here",
    message: `the policies of ${JSON.stringify(to)} are not known here: it runs elsewhere${onHosts(hosts)}`,
    hint: "query the config server (omit --admin), or the agent on that host",
  };
}

// Port selection.

const isOf = (candidate: Candidate, service: KnownService | undefined, index: number): boolean =>
  service === undefined || candidate.compiled.services[index]?.host === service.host;

/** Finds the inbound port by service port, or else by the port that the app listens on. */
function inboundPort(
  candidate: Candidate,
  service: KnownService | undefined,
  port: number,
): InboundPort | undefined {
  // If a TCP and a UDP port share the number, TCP is preferred.
  const { workload } = candidate.compiled;
  const { ports: all } = workload;
  const ports = [false, true].flatMap((isUdp) =>
    all.filter(({ protocol }) => (protocol === "udp") === isUdp),
  );
  return (
    ports.find((one) =>
      one.services.some((s) => s.port === port && isOf(candidate, service, s.service)),
    ) ??
    ports.find((one) => one.appPort === port) ??
    portOf(workload, port)
  );
}

/** Maps each port that clients may use to its inbound port. */
type OpenPorts = ReadonlyMap<number, InboundPort>;

function openPorts(candidates: readonly Candidate[], service: KnownService | undefined): OpenPorts {
  const open = new Map<number, InboundPort>();
  for (const candidate of candidates)
    for (const port of candidate.compiled.workload.ports)
      for (const one of port.services)
        if (
          isOf(candidate, service, one.service) &&
          !(port.protocol === "udp" && open.has(one.port))
        )
          open.set(one.port, port);
  return open;
}

function calledPort(
  candidates: readonly Candidate[],
  service: KnownService | undefined,
  { port, to, method, path }: ExplainQuery,
): Result<number, ExplainError> {
  const open = openPorts(candidates, service);
  const isGateway = candidates.some(({ compiled }) => compiled.workload.selector.is === "agent");
  const none = isGateway ? "those of the Gateways that select it" : "none";
  const listed = [...open.keys()].sort((a, b) => a - b).join(", ") || none;
  const refuse = (message: string): Result<number, ExplainError> =>
    err({ code: "no_such_port", message, hint: `its ports: ${listed}; choose one with --port` });
  if (port !== undefined) {
    const isThere = candidates.some(
      (candidate) => inboundPort(candidate, service, port) !== undefined,
    );
    return isThere ? ok(port) : refuse(`${to} has no port ${port}`);
  }
  const only = onlyPort(open, method !== undefined || path !== undefined);
  return only === undefined
    ? refuse(
        `${to} ${isGateway ? "is a gateway" : `has ${open.size === 0 ? "no port" : "several ports"}`}`,
      )
    : ok(only);
}

/** Returns the only port, or the only HTTP port. */
function onlyPort(open: OpenPorts, isHttp: boolean): number | undefined {
  const fitting = [...open].filter(
    ([, { protocol }]) => !isHttp || (protocol !== "tcp" && protocol !== "udp"),
  );
  const http = fitting.filter(([, { protocol }]) => protocol === "http");
  const [only, ...others] = fitting.length === 1 ? fitting : http;
  return others.length > 0 ? undefined : only?.[0];
}

const serviceOf = (
  candidate: Candidate,
  port: InboundPort,
  service: KnownService | undefined,
): string | undefined =>
  service?.host ?? candidate.compiled.services[port.services[0]?.service ?? -1]?.host;

/** The authority that clients most likely send. */
function authorityOf({ services }: Directory, host: string | undefined, port: number): string {
  const name = services.find((one) => one.host === host)?.name ?? host ?? "";
  return port === 80 ? name : `${name}:${port}`;
}

// Building the request.

const nameIn = ({ serverName }: ExplainQuery): string | undefined => serverName?.toLowerCase();

/** Returns an error if the query has an SNI and the port is not TLS, otherwise undefined. */
const serverNameError = (
  { appPort, isTls }: InboundPort,
  { serverName }: ExplainQuery,
): Result<never, ExplainError> | undefined =>
  serverName === undefined || isTls === true
    ? undefined
    : err(invalid(`port ${appPort} is not a TLS port, so its clients send no server name`));

const requestOf = (port: InboundPort, query: ExplainQuery) =>
  serverNameError(port, query) ?? requestAt(port, query);

function requestAt(
  { protocol, appPort }: InboundPort,
  { method, path, headers, host, isTcp }: ExplainQuery,
): Result<Omit<RequestView, "authority"> | undefined, ExplainError> {
  const isRequest = [method, path, headers, host].some((part) => part !== undefined);
  if (isTcp === true && isRequest)
    return err(invalid("an opaque connection has no method, path, host or headers"));
  const isOpaque = protocol === "tcp" || protocol === "udp";
  if (isOpaque && isRequest)
    return err(
      invalid(
        `port ${appPort} speaks ${protocol.toUpperCase()}: leave out method, path, host and headers`,
      ),
    );
  if (protocol === "http" && isTcp === true)
    return err(invalid(`port ${appPort} speaks HTTP: there are no opaque connections to it`));
  if (isOpaque || isTcp === true) return ok(undefined);
  return ok(requestWith(headers ?? [], method, path));
}

function requestWith(
  headers: NonNullable<ExplainQuery["headers"]>,
  method = "GET",
  path = "/",
): Omit<RequestView, "authority"> {
  return {
    method,
    path,
    scheme: "http",
    user: userIn(headers),
    ...headerReader(headers.map(([name, value]) => [name.toLowerCase(), value])),
  };
}

const TOKEN = /^[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,128}$/;
const SERVER_NAME = /^[a-zA-Z0-9_.-]{1,255}$/;
const NOT_NORMAL = /\/\.{1,2}(?:[/;]|$)|\/\/|\\|%(?![0-9a-f]{2})/i;
/** The bytes whose percent-encoded form the agent decodes or rejects. */
const DECODED = /[\w.~/\\\0-]/;

/**
 * The agent normalises paths before policies see them (RFC 3986 6.2.2), but this code does not. It
 * does not change the query.
 */
function isNormal(target: string): boolean {
  const path = barePath(target);
  if (!path.startsWith("/") || /[^\x21-\x7e]|#/.test(target) || NOT_NORMAL.test(path)) return false;
  const codes = (path.match(/%../g) ?? []).map((triplet) => Number.parseInt(triplet.slice(1), 16));
  return !codes.some((code) => DECODED.test(String.fromCharCode(code)));
}

const invalid = (message: string): ExplainError => ({
  code: "invalid_question",
  message,
  hint: "`meshctl explain --help` has examples",
});

function queryProblem(query: ExplainQuery): ExplainError | undefined {
  const { method, path, headers, address, serverName } = query;
  if (method !== undefined && !TOKEN.test(method))
    return invalid("the method is not a valid HTTP method");
  if (path !== undefined && !isNormal(path))
    return invalid(
      "the path must begin with `/` and be normalised: no `.`, `..` or empty segments, all but visible ASCII percent-encoded, and no letter, digit or slash percent-encoded",
    );
  const field = headers?.find(([name]) => !TOKEN.test(name) && claimPathOf(name) === undefined);
  if (field !== undefined) return invalid(`${JSON.stringify(field[0])} is not a header name`);
  if (headers?.some(([name]) => isHostHeader(name)))
    return invalid("Host is not an ordinary header: give it as the request's host (--host)");
  if (address !== undefined && canonicalAddress(address) === undefined)
    return invalid(`${JSON.stringify(address)} is not an IP address`);
  if (serverName !== undefined && !SERVER_NAME.test(serverName))
    return invalid(`${JSON.stringify(serverName)} is not a server name`);
  return undefined;
}
