// Probes one config server as the agent would: verifies TLS against the trusted roots, then
// requests this host's identity. Also measures the clock skew.
import type { ApiError, SelfResponse } from "#agent/api/session/session.ts";
import { messageOf } from "#agent/base/errors.ts";
import { exchange } from "#cli/client/exchange.ts";
import { dialServer, parseServerUrl, ServerNotTrusted } from "#cli/client/server-connection.ts";

export interface ServerFacts {
  readonly url: string;
  readonly outcome:
    | { readonly is: "unreachable"; readonly why: string }
    /**
     * Verification failed, and nothing was sent. `validMs` is the certificate's validity period, if
     * time is the problem.
     */
    | {
        readonly is: "not_trusted";
        readonly why: string;
        readonly validMs: readonly [from: number, to: number] | undefined;
      }
    /** The server is authentic. `refusal` is set if it does not accept this host as a member. */
    | {
        readonly is: "answered";
        readonly self: SelfResponse | undefined;
        readonly refusal: string | undefined;
        /**
         * The server's clock minus ours, with `withinMs` as the uncertainty. Undefined if it sent
         * no time.
         */
        readonly clock: { readonly aheadMs: number; readonly withinMs: number } | undefined;
      };
}

export interface ServerProbe {
  readonly url: string;
  /** PEM. */
  readonly roots: string;
  /** Undefined if this host has not joined, or its key is unreadable. */
  readonly own: { readonly cert: string; readonly key: string } | undefined;
}

export async function readServer(
  { url: text, roots, own }: ServerProbe,
  { nowMs, timeoutMs }: { readonly nowMs: () => number; readonly timeoutMs: number },
): Promise<ServerFacts> {
  try {
    const url = parseServerUrl(text);
    const socket = await dialServer(url, roots, { timeoutMs, own });
    const request = { method: "GET", path: "/v1/self", host: url.host };
    const begunMs = nowMs();
    const { status, body, date } = await exchange(socket, request, timeoutMs);
    const halfMs = (nowMs() - begunMs) / 2;
    const value: unknown = JSON.parse(body);
    const self = status === 200 ? (value as SelfResponse) : undefined; // the server is verified; agent/api/session/session.ts defines the shape
    const { error } = (value ?? {}) as Partial<ApiError>;
    const refusal =
      self === undefined ? `${status}: ${error?.message ?? "no reason given"}` : undefined;
    const clock = clockOf(self, date, begunMs + halfMs, halfMs);
    return { url: text, outcome: { is: "answered", self, refusal, clock } };
  } catch (error) {
    if (error instanceof ServerNotTrusted)
      return { url: text, outcome: { is: "not_trusted", why: error.why, validMs: error.validMs } };
    const why = messageOf(error);
    return { url: text, outcome: { is: "unreachable", why } };
  }
}

/** A Date header (RFC 9110 6.6.1) is truncated to whole seconds. */
function clockOf(
  self: SelfResponse | undefined,
  date: string | undefined,
  middleMs: number,
  halfMs: number,
) {
  if (self !== undefined) return { aheadMs: self.wallMs - middleMs, withinMs: halfMs };
  const dateMs = Date.parse(date ?? "");
  if (Number.isNaN(dateMs)) return undefined;
  return { aheadMs: dateMs + 500 - middleMs, withinMs: 500 + halfMs };
}
