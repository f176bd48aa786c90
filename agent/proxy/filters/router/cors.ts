// CORS filter: responds to preflight requests and adds the response headers that let a page of
// another origin read a response. Only browsers enforce CORS; it does not keep other clients out.
// As in Envoy, preflight requests from disallowed origins are forwarded to the app.
// https://fetch.spec.whatwg.org/#http-cors-protocol
import { matchesAnyString } from "../../../policy/lookup/match-route.ts";
import type { CorsPolicy, HeaderField } from "../../../policy/routing.ts";
import type { RequestHead } from "../../../protocol/http1/head.ts";
import type { LocalReply } from "../../http/request/traffic-plan.ts";

/**
 * Longer than any scheme, host name and port. The origin is echoed in the response, which has
 * limited room.
 */
const ORIGIN_CHARS_MAX = 300;

const NOTHING: readonly HeaderField[] = [];

/**
 * Returns the reply to a preflight request. For other requests, returns the response headers that
 * replace the app's own.
 */
export function applyCors(
  policy: CorsPolicy,
  head: RequestHead,
): LocalReply | readonly HeaderField[] {
  const origin = head.joined("origin");
  if (origin === undefined || origin === "") return NOTHING;
  const isAllowed = origin.length <= ORIGIN_CHARS_MAX && allows(policy, origin);
  const requestedMethod =
    head.method === "OPTIONS" ? head.joined("access-control-request-method") : "";
  const isPreflight = requestedMethod !== undefined && requestedMethod !== "";
  const { credentials, exposed } = policy;
  const known: HeaderField[] = [
    ...(isAllowed ? [["access-control-allow-origin", origin] as const] : []),
    ...(credentials ? [["access-control-allow-credentials", "true"] as const] : []),
  ];
  if (!isPreflight || (!isAllowed && policy.forwardsUnmatched))
    return isAllowed ? [...known, ...field("access-control-expose-headers", exposed)] : NOTHING;
  const headers = head.joined("access-control-request-headers") ?? "";
  return {
    is: "local_reply",
    status: 200,
    flag: "-",
    details: "cors_response",
    body: "",
    fields: [
      ...known,
      ...field(
        "access-control-allow-methods",
        policy.methods === "*" ? requestedMethod : policy.methods,
      ),
      ...field("access-control-allow-headers", policy.headers === "*" ? headers : policy.headers),
      ...field("access-control-max-age", policy.maxAge),
      ...field("access-control-expose-headers", exposed),
    ],
  };
}

/**
 * Adds the CORS headers to a filter's reply, so that a page can read a 401, 403 or 429. A denied
 * preflight request gets none, because it must fail.
 */
export function withCors(reply: LocalReply, policy: CorsPolicy, head: RequestHead): LocalReply {
  const set = applyCors(policy, head);
  if ("is" in set) return reply;
  const others = reply.fields.filter(([name]) => set.every(([one]) => one !== name));
  return { ...reply, fields: [...others, ...set] };
}

const field = (name: string, value: string): HeaderField[] => (value === "" ? [] : [[name, value]]);

const allows = ({ origins }: CorsPolicy, origin: string): boolean =>
  origins.some((match) => match.is === "exact" && match.value === "*") ||
  matchesAnyString(origins, origin);
