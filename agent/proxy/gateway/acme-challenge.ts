// Requests by which an authority checks that a host is ours, before it gives the host's certificate (ACME, RFC 8555 8.3). They are answered
// before any policy, limit or redirect: those are for the app's clients.
import { CHALLENGE_PATH } from "../../base/net/acme-challenge.ts";
import type { RequestHead } from "../../protocol/http1/head.ts";
import type { LocalReply } from "../http/request/traffic-plan.ts";

const DOT = 0x2e;

/** Undefined: an ordinary request, such as one for a token that another program waits for. */
export function replyToChallenge(
  head: RequestHead,
  responseFor: (token: string) => string | undefined,
): LocalReply | undefined {
  if (head.bytes[head.pathStart + 1] !== DOT) return undefined;
  const { path } = head;
  const body = path.startsWith(CHALLENGE_PATH)
    ? responseFor(path.slice(CHALLENGE_PATH.length))
    : undefined;
  return body === undefined
    ? undefined
    : { is: "answer", status: 200, flag: "-", details: "acme_challenge", body, fields: [] };
}
