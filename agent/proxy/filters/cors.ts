// Requests that a page of another origin makes from a browser: answers its preflight requests, and says which responses it may read. The
// browser enforces it; whoever is none is not kept out. https://fetch.spec.whatwg.org/#http-cors-protocol
// As in Envoy, preflight requests of origins that are not allowed go on to the app.
import { matchesString } from "../../policy/lookup/match-route.ts";
import type { CorsPolicy, HeaderField } from "../../policy/routing.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import type { LocalReply } from "../http/request/traffic-plan.ts";

/** A scheme, a host name and a port are shorter. What a client says goes into the response, which has room for so much. */
const ORIGIN_CHARS_MAX = 300;

const NOTHING: readonly HeaderField[] = [];

/** The answer to a preflight request; or the fields that the response is to have, which replace the app's own. */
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
    is: "answer",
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
    ],
  };
}

const field = (name: string, value: string): HeaderField[] => (value === "" ? [] : [[name, value]]);

const allows = ({ origins }: CorsPolicy, origin: string): boolean =>
  origins.some(
    (match) => (match.is === "exact" && match.value === "*") || matchesString(match, origin),
  );
