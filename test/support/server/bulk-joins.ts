// Joins hosts in bulk, as an autoscaler does: at a steady rate, with two connections each, and
// without retries.
import { once } from "node:events";
import { Agent } from "node:https";
import { setTimeout } from "node:timers/promises";
import { connect } from "node:tls";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import type { JoinResponse } from "#agent/api/session/session.ts";
import { createCsr } from "#agent/pki/x509.ts";
import {
  apiRequest,
  type Credentials,
  type ServerAddress,
} from "#test/support/server/config-server-client.ts";

export interface PreparedJoin {
  readonly host: string;
  readonly secret: string;
  readonly csr: string;
  readonly keyPem: string;
}

export interface BulkJoins {
  /** Used round-robin. */
  readonly servers: readonly ServerAddress[];
  readonly requests: readonly PreparedJoin[];
  /** Infinity: all at once. */
  readonly perSecond: number;
  /** The source address of request number `index`. Default: the kernel's choice. */
  localAddressOf?(index: number): string;
}

export interface BulkOutcome {
  /** Credentials by host name. */
  readonly joined: ReadonlyMap<string, Credentials>;
  /** Failed joins, counted by the API's or the socket's error code. */
  readonly refusals: Readonly<Record<string, number>>;
  /** Time until the last response. */
  readonly tookMs: number;
  /** Latency, measured from the time at which a join was due. */
  readonly p50Ms: number;
  readonly p99Ms: number;
}

/**
 * Generates the keys before the measurement starts. `tokens` are used round-robin. The `*` of a
 * group token becomes `bulk` and the request's number.
 */
export async function joinRequests(
  tokens: readonly string[],
  count: number,
  trustDomain: string,
): Promise<PreparedJoin[]> {
  const requests: PreparedJoin[] = [];
  for (let i = 0; i < count; i++) {
    const token = parseJoinToken(tokens[i % tokens.length] ?? "");
    if (!token.ok) throw new Error(token.error);
    const host = token.value.host.replace("*", `bulk${i}`);
    const { csrPem, keyPem } = await createCsr(hostIdentity(trustDomain, host));
    requests.push({ host, secret: token.value.secret, csr: csrPem, keyPem });
  }
  return requests;
}

export async function joinInBulk(bulk: BulkJoins): Promise<BulkOutcome> {
  const joined = new Map<string, Credentials>();
  const refusals: Record<string, number> = {};
  const startMs = performance.now();
  const waits = await Promise.all(
    bulk.requests.map(async (request, i) => {
      const dueMs = (1_000 * i) / bulk.perSecond;
      await setTimeout(dueMs);
      const server = bulk.servers[i % bulk.servers.length] as ServerAddress;
      const outcome = await joinOne(server, request, bulk.localAddressOf?.(i)).catch(
        (cause: NodeJS.ErrnoException) => cause.code ?? cause.message,
      );
      if (typeof outcome === "string") refusals[outcome] = (refusals[outcome] ?? 0) + 1;
      else joined.set(request.host, outcome);
      return performance.now() - startMs - dueMs;
    }),
  );
  waits.sort((a, b) => a - b);
  const at = (share: number): number => waits[Math.floor(share * waits.length)] ?? 0;
  const tookMs = performance.now() - startMs;
  return { joined, refusals, tookMs, p50Ms: at(0.5), p99Ms: at(0.99) };
}

/** As `meshctl join`: one connection reads the server's certificates, the next carries the request. */
async function joinOne(
  server: ServerAddress,
  { keyPem, ...request }: PreparedJoin,
  localAddress: string | undefined,
): Promise<Credentials | string> {
  const from = localAddress === undefined ? {} : { localAddress };
  const { hostname: host, port } = new URL(server.url);
  const peek = connect({ host, port: Number(port), ca: [...server.trustBundle], ...from });
  await once(peek, "secureConnect").finally(() => peek.destroy());
  const agent = new Agent(from);
  const { status, body } = await apiRequest<JoinResponse>(
    server,
    "POST",
    "/v1/join",
    { ...request, wallMs: Date.now() },
    {
      agent,
    },
  );
  return status === 200 ? { cert: body.certificates.join(""), key: keyPem } : body.error.code;
}
