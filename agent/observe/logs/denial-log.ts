// Records a thread's recent denials, so that `meshctl explain` can look them up. Allowed traffic
// never reaches this code.
//
// A repeated denial increments the existing record and shares its id. A new one goes into a
// partition chosen by the hash of its client, so a flood evicts its own records and those of few
// others. Authenticated and unauthenticated clients never share a partition.

import type { DecisionCause, DecisionRecord } from "#agent/api/messages/decision.ts";
import { base32, hostTag } from "#agent/api/session/decisions.ts";
import { RECORDED_GROUPS_MAX } from "#agent/api/session/explain.ts";
import { bytesOf, readText } from "#agent/base/bytes.ts";
import { interleave } from "#agent/base/interleave.ts";
import type { Log } from "#agent/base/log.ts";
import { networkOf } from "#agent/base/net/ip-text.ts";
import type { AuthorizationRule } from "#agent/policy/authorization-rules.ts";
import { FORWARDED_FOR } from "#agent/policy/authz/client-address.ts";
import { claimName, claimPaths, claimsToRecord } from "#agent/policy/authz/recorded-claims.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { Caller, RequestView } from "#agent/policy/request-view.ts";

/** Number of partitions for clients with an identity, and for all others. */
const AUTHENTICATED_PARTITIONS = 48;
const ANONYMOUS_PARTITIONS = 16;
/** Records per partition. A thread holds 1,024 in total, of at most 2 KB each. */
const RECORDS_PER_PARTITION = 16;
/** Number of configuration versions whose policies are retained for their records. */
const VERSIONS_KEPT = 4;
/** Length limit for the joined names of the policies that did not allow the call. */
const BY_CHARS_MAX = 1_024;
const METHOD_CHARS_MAX = 32;
const PATH_CHARS_MAX = 512;
const HOST_CHARS_MAX = 256;
/**
 * Limits for headers that policies refer to: names examined, headers stored, and characters per
 * value.
 */
const NAMED_MAX = 64;
const HEADERS_MAX = 8;
const VALUE_CHARS_MAX = 128;
/** Larger than for headers, because an issuer is a URL and groups are a list. */
const CLAIM_CHARS_MAX = 512;
const CLAIMS_MAX = 16;
/** Rate limit for logging new records. Excess lines are only counted. */
const LINES_PER_SECOND_MAX = 10;

/**
 * Headers with these names carry secrets. Their values are never stored, even if a policy matches
 * on them.
 */
const SECRET = /auth|cookie|token|secret|passw|credential|session|signature|api-?key|jwt|bearer/;

export interface Denial {
  readonly cause: DecisionCause;
  readonly by: string;
  readonly caller: Caller;
  /** The compiled destination workload, if any. */
  readonly workload: LocalWorkload | undefined;
  readonly service: string | undefined;
  readonly destination: { readonly address: string; readonly port: number };
  /** SNI as client-hello.ts parses it: at most 255 characters, and safe to log. */
  readonly serverName?: string | undefined;
  /** Undefined for a denied connection. */
  readonly request: RequestView | undefined;
}

export interface DenialLogConfig {
  /**
   * 25 bits, unique to this run of the thread. Not a secret, because looking up a decision requires
   * a token.
   */
  readonly nonce: number;
  /** 32 bits. Prevents a client from choosing which partition it shares. */
  readonly hashSeed: number;
}

export interface DenialLogDeps {
  wallMs(): number;
  readonly log: Log;
}

/** The result of a lookup in the denial log. */
export interface Decision {
  readonly record: DecisionRecord;
  /**
   * The workload as compiled at the time. Undefined if there was none, or its version is no longer
   * retained.
   */
  readonly workload: LocalWorkload | undefined;
}

type RecordedRequest = NonNullable<DecisionRecord["request"]>;

interface Entry {
  readonly id: string;
  readonly denial: Omit<Denial, "workload" | "request">;
  readonly workload: string | undefined;
  /** Undefined once its configuration version is no longer retained. */
  compiledWorkload: LocalWorkload | undefined;
  readonly request: RecordedRequest | undefined;
  readonly generation: number;
  readonly version: Version;
  readonly firstAtMs: number;
  lastAtMs: number;
  times: number;
}

interface Version {
  readonly epoch: number;
  readonly version: number;
}

export class DenialLog {
  readonly #deps: DenialLogDeps;
  readonly #hashSeed: number;
  readonly #nonce: string;
  readonly #partitions: (Partition | undefined)[] = [];
  readonly #policyNames = new WeakMap<LocalWorkload, PolicyNames>();
  #prefix = "";
  #count = 0;
  #generation = 0;
  #version: Version = { epoch: 0, version: 0 };
  #second = 0;
  #lines = 0;
  #unlogged = 0;

  constructor({ nonce, hashSeed }: DenialLogConfig, deps: DenialLogDeps) {
    this.#deps = deps;
    this.#hashSeed = hashSeed;
    this.#nonce = base32(nonce % 2 ** 25, 5);
    this.#prefix = `${hostTag("")}-${this.#nonce}-`;
  }

  /**
   * Attributes later denials to this configuration version, and releases the policies of old
   * versions.
   */
  update(host: string, { epoch, version }: Version): void {
    this.#prefix = `${hostTag(host)}-${this.#nonce}-`;
    this.#version = { epoch, version };
    this.#generation++;
    const oldest = this.#generation - VERSIONS_KEPT;
    for (const partition of this.#partitions)
      for (const entry of partition?.entries ?? [])
        if (entry.generation <= oldest) entry.compiledWorkload = undefined;
  }

  /** Records a denial and returns its decision id. */
  record(denial: Denial): string {
    const nowMs = this.#deps.wallMs();
    const partition = this.#partitionOf(denial.caller);
    const request = denial.request && this.#recordRequest(denial.request, denial.workload);
    const known = partition.find(denial, request, this.#generation);
    if (known !== undefined) {
      known.times++;
      known.lastAtMs = nowMs;
      return known.id;
    }
    const { workload, request: _, ...rest } = denial;
    const entry: Entry = {
      id: this.#prefix + base32(++this.#count, 1),
      denial: rest,
      workload: workload && `${workload.namespace}/${workload.name}`,
      compiledWorkload: workload,
      request,
      generation: this.#generation,
      version: this.#version,
      firstAtMs: nowMs,
      lastAtMs: nowMs,
      times: 1,
    };
    partition.add(entry);
    this.#log(entry, nowMs);
    return entry.id;
  }

  find(id: string): Decision | undefined {
    for (const partition of this.#partitions) {
      const entry = partition?.entries.find((one) => one.id === id);
      if (entry !== undefined) return { record: recordOf(entry), workload: entry.compiledWorkload };
    }
    return undefined;
  }

  /**
   * Denials of the last `withinMs`. The newest of each partition come first, so that a truncated
   * list still covers different clients.
   */
  recent(withinMs: number): DecisionRecord[] {
    const sinceMs = this.#deps.wallMs() - withinMs;
    const partitions = Array.from(this.#partitions, (partition) =>
      (partition?.entries ?? [])
        .filter(({ lastAtMs }) => lastAtMs >= sinceMs)
        .sort((a, b) => b.lastAtMs - a.lastAtMs),
    );
    return interleave(partitions).map(recordOf);
  }

  #partitionOf({ identity, address }: Caller): Partition {
    const hash = hashOf(identity ?? networkOf(address), this.#hashSeed);
    const at =
      identity === undefined
        ? AUTHENTICATED_PARTITIONS + (hash % ANONYMOUS_PARTITIONS)
        : hash % AUTHENTICATED_PARTITIONS;
    this.#partitions[at] ??= new Partition();
    return this.#partitions[at];
  }

  #recordRequest(request: RequestView, workload: LocalWorkload | undefined): RecordedRequest {
    const { method, path, authority } = request;
    const query = path.indexOf("?");
    const length = query < 0 ? path.length : query;
    const notRecorded: string[] = [];
    if (length > PATH_CHARS_MAX) notRecorded.push(":path");
    if (authority.length > HOST_CHARS_MAX) notRecorded.push(":authority");
    const headers: [string, string][] = [];
    const names = workload && this.#policyNamesOf(workload);
    for (const name of names?.headers ?? []) {
      const folded = request.foldedValues(name);
      const lines = folded ?? request.headerValues(name);
      if (lines.length === 0) continue;
      const isKept =
        folded === undefined &&
        headers.length + lines.length <= HEADERS_MAX &&
        lines.every((value) => value.length <= VALUE_CHARS_MAX) &&
        !SECRET.test(name);
      if (isKept) headers.push(...lines.map((value): [string, string] => [name, value]));
      else notRecorded.push(name);
    }
    recordClaims(request, workload, headers, notRecorded);
    return {
      method: truncated(method, METHOD_CHARS_MAX),
      path: truncated(path, Math.min(length, PATH_CHARS_MAX)),
      host: truncated(authority, HOST_CHARS_MAX),
      headers,
      notRecorded,
      inspected: names?.inspected,
    };
  }

  #policyNamesOf(workload: LocalWorkload): PolicyNames {
    const known = this.#policyNames.get(workload);
    if (known !== undefined) return known;
    const { deny, allow } = workload.authorization;
    const names = [...deny, ...allow].flatMap(({ rules }) => rules.flatMap(headersMatchedBy));
    const headers = [...new Set(names)].slice(0, NAMED_MAX);
    const claims = [...new Set(claimPaths(workload.authorization).map(claimName))];
    const all = [...headers, ...claims.slice(0, CLAIMS_MAX)];
    const inspected = all.filter((name) => name.length <= VALUE_CHARS_MAX);
    const named = inspected.length === 0 ? { headers } : { headers, inspected };
    this.#policyNames.set(workload, named);
    return named;
  }

  /** Logs a new record, subject to a rate limit. Repeated denials are not logged. */
  #log(entry: Entry, nowMs: number): void {
    const second = Math.floor(nowMs / 1_000);
    if (second !== this.#second) {
      this.#second = second;
      this.#lines = 0;
    }
    if (++this.#lines > LINES_PER_SECOND_MAX) {
      this.#unlogged++;
      return;
    }
    const { id, denial, workload, request } = entry;
    const { caller, destination, cause, by, service, serverName } = denial;
    this.#deps.log.info("refused", {
      decision: id,
      cause,
      by,
      identity: caller.identity,
      address: caller.address,
      workload,
      service,
      to: destination.address,
      port: destination.port,
      serverName,
      method: request?.method,
      path: request?.path,
      ...(this.#unlogged > 0 ? { refusalsNotLogged: this.#unlogged } : {}),
    });
    this.#unlogged = 0;
  }
}

/** The headers and claims that a workload's policies match on. Usually there are none. */
type PolicyNames = { readonly headers: readonly string[] } & Pick<RecordedRequest, "inspected">;

function recordClaims(
  { user }: RequestView,
  workload: LocalWorkload | undefined,
  fields: [string, string][],
  notRecorded: string[],
): void {
  if (user === undefined || workload === undefined) return;
  for (const [name, value] of claimsToRecord(workload.authorization, user).slice(0, CLAIMS_MAX))
    if (value.length <= CLAIM_CHARS_MAX) fields.push([name, value]);
    else notRecorded.push(name);
}

/** Names of the headers that the rule depends on. */
const headersMatchedBy = ({ from, when }: AuthorizationRule): string[] => [
  ...from.flatMap(({ remoteIpBlocks, notRemoteIpBlocks }) =>
    (remoteIpBlocks ?? notRemoteIpBlocks) === undefined ? [] : FORWARDED_FOR,
  ),
  ...when.flatMap(({ key }) => {
    if (key.is === "remote.ip") return FORWARDED_FOR;
    return key.is === "header" ? key.name : [];
  }),
];

class Partition {
  readonly entries: Entry[] = [];
  /** Next write position in the ring. The oldest entry is overwritten. */
  #at = 0;

  find(
    denial: Denial,
    request: RecordedRequest | undefined,
    generation: number,
  ): Entry | undefined {
    for (const entry of this.entries)
      if (entry.generation === generation && isSameDenial(entry, denial, request)) return entry;
    return undefined;
  }

  add(entry: Entry): void {
    this.entries[this.#at] = entry;
    this.#at = (this.#at + 1) % RECORDS_PER_PARTITION;
  }
}

/** Whether both denials would get the same explanation. */
function isSameDenial(
  { denial, compiledWorkload, request }: Entry,
  to: Denial,
  otherRequest: RecordedRequest | undefined,
) {
  const { caller, destination } = denial;
  return (
    compiledWorkload === to.workload &&
    denial.by === to.by &&
    denial.cause === to.cause &&
    caller.identity === to.caller.identity &&
    caller.address === to.caller.address &&
    destination.port === to.destination.port &&
    destination.address === to.destination.address &&
    denial.service === to.service &&
    denial.serverName === to.serverName &&
    isSameRequest(request, otherRequest)
  );
}

function isSameRequest(a: RecordedRequest | undefined, b: RecordedRequest | undefined): boolean {
  if (a === undefined || b === undefined) return a === b;
  return (
    a.path === b.path &&
    a.method === b.method &&
    a.host === b.host &&
    a.headers.length === b.headers.length &&
    a.notRecorded.length === b.notRecorded.length &&
    a.headers.every(([name, value], i) => b.headers[i]?.[0] === name && b.headers[i]?.[1] === value)
  );
}

function recordOf({ id, denial, workload, request, version, ...rest }: Entry): DecisionRecord {
  const { cause, by, caller, service, destination, serverName } = denial;
  const { firstAtMs, lastAtMs, times } = rest;
  return {
    id,
    cause,
    by: truncated(by, BY_CHARS_MAX),
    firstAtMs,
    lastAtMs,
    times,
    ...version,
    from: {
      identity: caller.identity,
      address: caller.address,
      ...(caller.groups && { groups: caller.groups.slice(0, RECORDED_GROUPS_MAX) }),
    },
    to: {
      workload,
      service,
      address: destination.address,
      port: destination.port,
      ...(serverName === undefined ? {} : { serverName }),
    },
    ...(request === undefined ? {} : { request }),
  };
}

/** Truncates by copying, because a slice would keep the whole string in memory. */
function truncated(text: string, charsMax: number): string {
  if (text.length <= charsMax) return text;
  const bytes = bytesOf(text.slice(0, charsMax));
  return readText(bytes, 0, bytes.length);
}

/** FNV-1a over UTF-16 code units, with a final mix because the low bits select the partition. */
function hashOf(text: string, seed: number): number {
  let hash = seed | 0;
  for (let i = 0; i < text.length; i++) hash = Math.imul(hash ^ text.charCodeAt(i), 0x01000193);
  hash = Math.imul(hash ^ (hash >>> 16), 0x45d9f3b);
  return (hash ^ (hash >>> 15)) >>> 0;
}
