// A server's state directory with a whole mesh, created once and copied for each server. Hosts
// really join, but before any resource or session exists, so that a join is cheap for every
// executable.

import { cpSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { Agent } from "node:https";
import { TRUST_DOMAIN_DEFAULT } from "#agent/api/options/server-options.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import { parseJoinToken } from "#agent/api/session/join-token.ts";
import type { JoinResponse } from "#agent/api/session/session.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { apiRequest, type Credentials } from "#test/support/server/config-server-client.ts";
import { hostName, type MeshPlan, type Sizes, TEAMS, teamOf } from "./documents.ts";
import type { Call } from "./host-reports.ts";
import { addressOfHost } from "./network.ts";
import { Server } from "./server.ts";

export interface PreparedMesh {
  readonly sizes: Sizes;
  readonly stateDir: string;
  /** Credentials of the joined hosts, by host number. */
  readonly hosts: readonly Credentials[];
  callsOf(host: number): readonly Call[];
}

const JOINS_AT_ONCE = 4;
/** Every release accepts this many. */
const DOCUMENTS_PER_APPLY_MAX = 20_000;

/** Reuses the mesh that an earlier case left in `directory`. */
export async function prepareMesh(
  meshctl: readonly string[],
  directory: string,
  { name, sizes, documents, accountOf, callsOf }: MeshPlan,
): Promise<PreparedMesh> {
  const stateDir = `${directory}/${name}-${sizes.agents}-${sizes.services}`;
  const note = `${stateDir}.json`;
  if (existsSync(note)) return { ...JSON.parse(readFileSync(note, "utf8")), callsOf };
  rmSync(stateDir, { recursive: true, force: true });
  mkdirSync(stateDir, { recursive: true });
  const server = await new Server(meshctl, stateDir).start();
  const secrets: Record<string, string> = {};
  for (let team = 0; team < TEAMS; team++) {
    const group = { name: teamOf(team), hostsMax: 10_000 };
    secrets[group.name] = await secretOf(server, group.name, {
      host: "host-*",
      group,
      serviceAccounts: [accountOf(team)],
    });
  }
  const hosts: Credentials[] = [];
  await inLanes(sizes.agents, JOINS_AT_ONCE, async (i) => {
    hosts[i] = await join(server, secrets, i);
  });
  try {
    for (const batch of inBatches(documents))
      await server.operate("POST", "/v1/apply?now=1", { documents: batch });
  } finally {
    await server.stop("SIGTERM");
  }
  const mesh = { sizes, stateDir, hosts, callsOf };
  await Bun.write(note, JSON.stringify(mesh));
  return mesh;
}

/** Splits a set that is too large for one `apply`. */
export const inBatches = <T>(all: readonly T[]): T[][] => [
  ...Map.groupBy(all, (_, i) => Math.floor(i / DOCUMENTS_PER_APPLY_MAX)).values(),
];

/** Returns a new state directory below `directory`. */
export function copyState({ stateDir }: Pick<PreparedMesh, "stateDir">, directory: string): string {
  const copy = mkdtempSync(`${directory}/server-`);
  cpSync(stateDir, copy, { recursive: true });
  return copy;
}

async function secretOf(server: Server, team: string, whom: object): Promise<string> {
  const made = await server.operate<{ token: string }>("POST", "/v1/tokens", {
    ttlSeconds: 86_400,
    labels: { team },
    ...whom,
  });
  const token = parseJoinToken(made.token);
  if (!token.ok) throw new Error(token.error);
  return token.value.secret;
}

/** Joins host number `index` from its own address. */
async function join(
  server: Server,
  secrets: Readonly<Record<string, string>>,
  index: number,
): Promise<Credentials> {
  const host = hostName(index);
  const { csrPem, keyPem } = await createCsr(hostIdentity(TRUST_DOMAIN_DEFAULT, host));
  const request = {
    secret: secrets[teamOf(index)],
    host,
    csr: csrPem,
    wallMs: Date.now(),
  };
  const { certificates } = await askAsHost<JoinResponse>(server, index, undefined, {
    method: "POST",
    path: "/v1/join",
    body: request,
  });
  return { cert: certificates.join(""), key: keyPem };
}

/**
 * Sends one request on a new connection from that host's address. Rejects unless the status is 200.
 */
export async function askAsHost<T>(
  server: Server,
  index: number,
  host: Credentials | undefined,
  { method, path, body }: { method: string; path: string; body?: unknown },
): Promise<T> {
  const agent = new Agent({ localAddress: addressOfHost(index) });
  const answer = await apiRequest<T>(server, method, path, body, { agent, ...(host && { host }) });
  if (answer.status === 200) return answer.body;
  throw new Error(`${hostName(index)}: ${method} ${path}: ${JSON.stringify(answer.body)}`);
}

/** Runs `task` for 0 to `count` - 1, at most `concurrency` at once. */
export async function inLanes(
  count: number,
  lanes: number,
  task: (index: number) => Promise<void>,
): Promise<void> {
  let next = 0;
  const lane = async (): Promise<void> => {
    while (next < count) await task(next++);
  };
  await Promise.all(Array.from({ length: lanes }, lane));
}
