// Evaluates `meshctl explain --from A --to B`. Resolves the names to identities and ports, and
// explains the call for each workload that it may reach.

import type { ExplainResponse, ExplainResult } from "#agent/api/messages/decision.ts";
import { claimPathOf, isHostHeader } from "#agent/api/schema/policy-values.ts";
import type { ExplainError, ExplainQuery } from "#agent/api/session/explain.ts";
import { bytesOf } from "#agent/base/bytes.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { reachedPort } from "#agent/policy/authz/clauses.ts";
import { trustDomainOf } from "#agent/policy/authz/identity-parts.ts";
import { directPortOf } from "#agent/policy/authz/kept-out.ts";
import { userIn } from "#agent/policy/authz/recorded-claims.ts";
import { portOf } from "#agent/policy/gateway-ports.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import { withGatewayRoutes } from "#agent/policy/lookup/gateway-hosts.ts";
import { policiesReadPath } from "#agent/policy/lookup/path-readers.ts";
import { canonicalAddress } from "#agent/policy/match/address-block.ts";
import { isMeshHost } from "#agent/policy/match/hosts.ts";
import { hasParentSegment } from "#agent/policy/match/path-readings.ts";
import { barePath, type Caller, type RequestView } from "#agent/policy/request-view.ts";
import { FORGEABLE, HEAD_LIMITS, RequestHead } from "#agent/protocol/http1/head.ts";
import { normalizeTarget, type PathNormalization } from "#agent/protocol/http1/normalize.ts";
import { REFUSED_DOT_SEGMENT, refusalOf } from "#agent/protocol/http1/parse-error.ts";
import { readRequestHead } from "#agent/protocol/http1/read-request.ts";
import { foldedValues } from "#agent/protocol/http1/strip.ts";
import {
  type CompiledWorkload,
  type Directory,
  findCaller,
  findTarget,
  type ImportedService,
  type KnownCaller,
  type KnownService,
  type KnownTarget,
  type KnownWorkload,
} from "./directory.ts";
import { explain } from "./explain.ts";
import type { CalledWorkload, ExplainInput } from "./explain-input.ts";
import { explainCallToPartner, unlessUnexported } from "./explain-partners.ts";
import { explainCallToPods, unlessUntrusted } from "./explain-pods.ts";
import { pluginNotes } from "./plugin-notes.ts";

/** Maximum workloads explained per service, because each may need a compile of its host. */
export const RESULTS_MAX = 16;

/**
 * Only a client's agent names the service. Without one, the call could be for any service on that
 * port.
 */
function serviceNamedBy(
  { partners }: Directory,
  { identity, isPod }: KnownCaller,
  service: string | undefined,
): string | undefined {
  const partner = partners?.find(({ name }) => name === trustDomainOf(identity));
  return identity === undefined || isPod || partner?.hasAgents === false ? undefined : service;
}

/** Receives the call as each workload's policies see it. */
type CallVisitor = (workload: CalledWorkload, input: ExplainInput) => void;

export function explainQuery(
  directory: Directory,
  query: ExplainQuery,
  visit?: CallVisitor,
): Result<ExplainResponse, ExplainError> {
  const problem = queryProblem(query);
  if (problem !== undefined) return err(problem);
  const caller = findCaller(directory, query.from);
  if (!caller.ok) return caller;
  const target = findTarget(directory, query.to);
  if (!target.ok) return target;
  const { service } = target.value;
  const imported = service && directory.imported?.(service.host, caller.value.host);
  if (imported !== undefined) return explainImport(directory, query, caller.value, imported);
  if (target.value.workloads.length > 0 || !target.value.pods?.dialled.length)
    return explainCallToWorkloads(directory, query, caller.value, target.value, visit);
  const { epoch, version } = directory;
  const results = explainCallToPods(directory, caller.value, target.value, query.port ?? 0);
  return ok({ epoch, version, results: results.slice(0, RESULTS_MAX), notes: [] });
}

function explainImport(
  { epoch, version, trustDomain }: Directory,
  { to, port = 0 }: ExplainQuery,
  caller: KnownCaller,
  service: ImportedService,
): Result<ExplainResponse, ExplainError> {
  if (port !== 0 && !service.ports.includes(port)) {
    const hint = `its ports: ${service.ports.join(", ")}; choose one with --port`;
    return err({ code: "no_such_port", message: `${to} has no port ${port}`, hint });
  }
  const results = [explainCallToPartner(caller, service, { trustDomain, port })];
  return ok({ epoch, version, results, notes: [] });
}

function explainCallToWorkloads(
  directory: Directory,
  query: ExplainQuery,
  caller: KnownCaller,
  target: KnownTarget,
  visit: CallVisitor | undefined,
): Result<ExplainResponse, ExplainError> {
  const pod = caller.isPod ? caller.identity : undefined;
  const candidates = candidatesOf(directory, target);
  if (candidates.length === 0) return err(notHere(query.to, target));
  const port = calledPort(candidates, target.service, query);
  if (!port.ok) return port;
  const { identity, address, groups, note } = caller;
  const { wallMs, partners = [] } = directory;
  const client: Caller = { identity, address: query.address ?? address ?? "", groups, wallMs };
  const namedService = serviceNamedBy(directory, caller, target.service?.host);
  const sender = compiledCaller(directory, caller);
  const results: ExplainResult[] = [];
  for (const candidate of candidates) {
    const found = inboundPort(candidate, target.service, port.value);
    if (found === undefined) continue;
    const { workload, gateways, pathNormalization } = candidate.compiled;
    const request = requestAt(found, query, pathNormalization);
    if (!request.ok) return request;
    const service = serviceOf(candidate, found, target.service);
    const authority = query.host ?? authorityOf(directory, service, port.value);
    const sent = {
      caller: client,
      destination: reachedPort(found, addressOf(directory, candidate), namedService),
      request: request.value && { ...request.value, authority },
      service,
      serverName: nameIn(query),
      keptOutBy: hiddenFrom(caller, directory, candidate, found),
    };
    const prepared = normalizeIfRead(query, withGatewayRoutes(sent, gateways), candidate.compiled);
    if (!prepared.ok) return prepared;
    const input = prepared.value;
    visit?.(workload, input);
    const byPolicies = unlessUntrusted(directory, pod, explain(workload, found, input));
    const explanation = unlessUnexported(byPolicies, found, namedService, partners);
    const call = { authority: input.request?.authority };
    const notes = [
      ...pathNotes(query, input.request),
      ...explanation.notes,
      ...pluginNotes(sender, "outbound", { ...call, port: port.value }),
      ...pluginNotes(workload, "inbound", { ...call, ...input.destination }),
    ];
    results.push({ hosts: candidate.known.hosts, explanation: { ...explanation, notes } });
  }
  const { epoch, version } = directory;
  const more = target.workloads.length - RESULTS_MAX;
  const notes = [
    ...(note === undefined ? [] : [note]),
    ...(more > 0 ? [`${more} further workloads behind it are not shown`] : []),
    ...unavailableNotes(target, candidates),
    ...gatewayNotes(directory, caller.host, candidates),
  ];
  return ok({ epoch, version, results, notes });
}

/** Only the host itself knows its firewall. */
function hiddenFrom(
  { host = "" }: KnownCaller,
  directory: Directory,
  candidate: Candidate,
  port: InboundPort,
): "bind_address" | undefined {
  const address = addressOf(directory, candidate);
  // Hosts on loopback share one machine, as in the demo.
  if (address === undefined || isLoopback(address)) return undefined;
  const isHidden = directPortOf(port, address) === undefined;
  return isHidden && !candidate.known.hosts.includes(host) ? "bind_address" : undefined;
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
  if (workloads.length === 0 && service?.isForeign)
    return {
      code: "not_here",
      message: `${JSON.stringify(to)} is a discovered service, and none of its endpoints has an agent or Istio's proxy, so no policy is enforced`,
      hint: "give pods a sidecar or put them into ambient mode; select a scheduler's tasks with a TaskWorkload",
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

function requestAt(
  { protocol, appPort, isTls }: InboundPort,
  query: ExplainQuery,
  normalization: PathNormalization = "none",
): Result<Omit<RequestView, "authority"> | undefined, ExplainError> {
  const { method, path, headers, host, isTcp, serverName } = query;
  if (serverName !== undefined && isTls !== true)
    return err(invalid(`port ${appPort} is not a TLS port, so its clients send no server name`));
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
  return parseRequest(query, normalization);
}

/** Uses the proxy's parser, so that policies see the same request here as on the data path. */
function parseRequest(
  { method = "GET", path = "/", host = "", headers = [] }: ExplainQuery,
  normalization: PathNormalization | undefined,
): Result<Omit<RequestView, "authority">, ExplainError> {
  const fields = headers.filter(([name]) => claimPathOf(name) === undefined);
  const lines = [`${method} ${path} HTTP/1.1`, `host:${host}`, ...fields.map((it) => it.join(":"))];
  if (lines.some((line) => line.includes("\n")))
    return err(invalid("a method, path, host or header cannot contain a line break"));
  const bytes = bytesOf(`${lines.join("\r\n")}\r\n\r\n`);
  const head = new RequestHead(HEAD_LIMITS.headersMax, FORGEABLE);
  const end = readRequestHead(head, bytes, 0, bytes.length, HEAD_LIMITS);
  const code = end < 0 ? end : normalizeTarget(head, normalization);
  if (code < 0) return err(rejected(code));
  return ok({
    method,
    path: head.target,
    scheme: head.scheme,
    user: userIn(headers),
    header: (name) => head.joined(name),
    headerValues: (name) => head.values(name),
    foldedValues: (name) => foldedValues(head, name),
  });
}

function rejected(code: number): ExplainError {
  const { status, reason } = refusalOf(code);
  const message = `the proxy would reject the request before any policy: ${status} ${reason}`;
  return invalid(message, "see /usr/share/doc/ironmesh/docs/operations/troubleshooting.md");
}

/** Follows the proxy's prepareTarget(). */
function normalizeIfRead(
  query: ExplainQuery,
  input: ExplainInput,
  { workload, pathNormalization }: CompiledWorkload,
): Result<ExplainInput, ExplainError> {
  if (input.request === undefined || !policiesReadPath(workload, input)) return ok(input);
  const request = parseRequest(query, pathNormalization);
  if (!request.ok) return request;
  const { path } = request.value;
  if (hasParentSegment(barePath(path))) return err(rejected(REFUSED_DOT_SEGMENT));
  return ok({ ...input, request: { ...input.request, path } });
}

const pathNotes = ({ path = "/" }: ExplainQuery, request: RequestView | undefined): string[] =>
  request === undefined || request.path === path
    ? []
    : [`the proxy normalises the path ${path} to ${request.path}`];

const TOKEN = /^[!#$%&'*+\-.^_`|~0-9A-Za-z]{1,128}$/;
const SERVER_NAME = /^[a-zA-Z0-9_.-]{1,255}$/;

function invalid(message: string, hint = "`meshctl explain --help` has examples"): ExplainError {
  return { code: "invalid_question", message, hint };
}

function queryProblem({ headers, address, serverName }: ExplainQuery): ExplainError | undefined {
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
