// Checks and deregisters a leaving host at its config server, authenticated by the host's
// certificate. On failure, the result names the host so that an operator can remove it.
import type { ApiError } from "#agent/api/session/session.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { exchange } from "#cli/client/exchange.ts";
import { dialServer, parseServerUrl } from "#cli/client/server-connection.ts";
import { readHostFiles } from "#cli/host/state.ts";

export type DeregisterResult =
  /** This host never joined. */
  | { readonly is: "never_joined" }
  | { readonly is: "deregistered"; readonly host: string }
  /** This machine is a clone. The original host serves elsewhere and stays a member. */
  | { readonly is: "copy"; readonly host: string; readonly why: string }
  /**
   * The host stays a member, because a server lists a session for it. That session is the
   * original's, or a stale one of this machine.
   */
  | { readonly is: "session_elsewhere"; readonly host: string; readonly why: string }
  | { readonly is: "failed"; readonly host: string; readonly why: string };

/** Timeout per server, from connect to response. */
const RESPONSE_TIMEOUT_MS = 5_000;

/** The server may wait for stalled agents. */
const CHECK_TIMEOUT_MS = 30_000;

/** The live calls that would fail without this host, as lines. The error says why no server checked. */
export async function checkLeave(stateDir: string): Promise<Result<readonly string[], string>> {
  const files = readHostFiles(stateDir);
  if (files === undefined) return ok([]);
  if (!files.ok) return err(files.error.why);
  const { knownServers, rootsPem, own } = files.value;
  if (own === undefined) return err("its certificate cannot be read");
  const reasons: string[] = [];
  for (const server of knownServers) {
    const request = { method: "GET", path: "/v1/self/leave-check" };
    const refusal = await send(server, rootsPem, own, request, CHECK_TIMEOUT_MS);
    if (refusal === undefined || refusal.code === "not_a_host") return ok([]);
    if (refusal.code === "unconfirmed") return ok(refusal.message.split("\n"));
    reasons.push(`${server}: ${refusal.why}`);
  }
  return err(reasons.join("; ") || "its files name no server");
}

export async function deregisterHost(stateDir: string): Promise<DeregisterResult> {
  const files = readHostFiles(stateDir);
  if (files === undefined) return { is: "never_joined" };
  if (!files.ok) return { is: "failed", host: "HOST", why: files.error.why };
  const { host, knownServers, rootsPem, own } = files.value;
  if (own === undefined) return { is: "failed", host, why: "its certificate cannot be read" };
  const reasons: string[] = [];
  let hasOtherSession = false;
  for (const server of knownServers) {
    const refusal = await send(server, rootsPem, own, { method: "DELETE", path: "/v1/self" });
    if (refusal === undefined) return { is: "deregistered", host };
    if (refusal.code === "serves_elsewhere") return { is: "copy", host, why: refusal.why };
    hasOtherSession ||= refusal.code === "session_elsewhere"; // the server with that session may be next, and can decide
    reasons.push(`${server}: ${refusal.why}`);
  }
  if (hasOtherSession) return { is: "session_elsewhere", host, why: reasons.join("; ") };
  return { is: "failed", host, why: reasons.join("; ") || "its files name no server" };
}

/** Resolves to undefined on success, otherwise to the reason. */
async function send(
  server: string,
  roots: string,
  own: { readonly cert: string; readonly key: string },
  request: { readonly method: string; readonly path: string },
  timeoutMs = RESPONSE_TIMEOUT_MS,
): Promise<Refusal | undefined> {
  try {
    const url = parseServerUrl(server);
    const socket = await dialServer(url, roots, { timeoutMs: RESPONSE_TIMEOUT_MS, own });
    const { status, body } = await exchange(socket, { ...request, host: url.host }, timeoutMs);
    if (status === 200) return undefined;
    const response = tryParseJson(body) as Partial<ApiError> | undefined;
    const { code = "", message = "without a reason" } = response?.error ?? {};
    return { code, message, why: `${status} ${message}` };
  } catch (error) {
    if (error instanceof Error && !(error instanceof TypeError))
      return { code: "", message: "", why: error.message };
    throw error;
  }
}

interface Refusal {
  readonly code: string;
  readonly message: string;
  readonly why: string;
}
