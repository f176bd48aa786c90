// Determines whether the config servers still consider this machine a member, and whether its agent
// serves.
import { join } from "node:path";
import type { AgentStatus } from "#agent/api/session/admin.ts";
import { type MembershipResponse, REMOVED_FILE } from "#agent/api/session/session.ts";
import { readStateFile } from "#agent/io/read-state-file.ts";
import { exchange } from "#cli/client/exchange.ts";
import { dialServer, parseServerUrl } from "#cli/client/server-connection.ts";
import { type HostFiles, readHostFiles } from "#cli/host/state.ts";

export type Membership =
  | { readonly is: "never_joined" }
  | { readonly is: "member"; readonly host: string }
  /** No server gave a verdict, or the host's files cannot be read. */
  | { readonly is: "unknown" }
  /**
   * `removed_by_operator`: the server ended the membership while the agent was connected. `removed`: it ended
   * in any other way, or this machine is a clone.
   */
  | {
      readonly is: "removed" | "removed_by_operator";
      readonly host: string;
      readonly reason: string;
    };

/** Timeout per server, from connect to response. */
const RESPONSE_TIMEOUT_MS = 10_000;

/**
 * Queries every server. One that confirms the membership outweighs the others, which may be behind.
 */
export async function readMembership(stateDir: string): Promise<Membership> {
  const files = readHostFiles(stateDir);
  if (files === undefined) return { is: "never_joined" };
  if (!files.ok) return { is: "unknown" };
  const { host, servers } = files.value;
  const responses = await Promise.all(servers.map((server) => queryServer(server, files.value)));
  if (responses.some((response) => response?.isMember === true)) return { is: "member", host };
  const refusal = responses.find((response) => response?.isMember === false);
  if (refusal === undefined) return { is: "unknown" };
  return {
    is: wasRemovedByOperator(stateDir) ? "removed_by_operator" : "removed",
    host,
    reason: `${refusal.reason}`,
  };
}

/** Resolves to undefined if the server is unreachable or untrusted, or rejects the request. */
async function queryServer(server: string, { rootsPem, own }: HostFiles) {
  if (own === undefined) return undefined;
  try {
    const url = parseServerUrl(server);
    const socket = await dialServer(url, rootsPem, { timeoutMs: RESPONSE_TIMEOUT_MS, own });
    const request = { method: "GET", path: "/v1/membership", host: url.host };
    const { status, body } = await exchange(socket, request, RESPONSE_TIMEOUT_MS);
    return status === 200 ? (JSON.parse(body) as MembershipResponse) : undefined;
  } catch {
    return undefined; // The agent logs why it cannot reach a server.
  }
}

function wasRemovedByOperator(stateDir: string): boolean {
  try {
    const { joinedAtMs } = JSON.parse(readStateFile(join(stateDir, "host.json")));
    return readStateFile(join(stateDir, REMOVED_FILE)).trim() === `${joinedAtMs}`;
  } catch {
    return false; // The agent has recorded no removal.
  }
}

/**
 * Returns the reason, or undefined if the agent has a configuration and its redirect is in place.
 */
export function whyNotServing({ version, redirect, server }: AgentStatus): string | undefined {
  if (version !== undefined && (redirect.isApplied || redirect.backend === "none"))
    return undefined;
  return redirect.problem ?? server.lastError ?? "no configuration was received";
}
