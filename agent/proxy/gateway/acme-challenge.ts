// Responds to ACME HTTP-01 challenges, by which an ACME server verifies a host before issuing its
// certificate (RFC 8555 8.3). They are handled before any policy, limit or redirect, because those
// are meant for the app's clients.
import { CHALLENGE_PATH } from "#agent/contracts/certificates/acme-challenge.ts";
import type { RequestHead } from "#agent/protocol/http1/head.ts";
import type { LocalReply } from "#agent/proxy/http/request/traffic-plan.ts";

const DOT = 0x2e;

/**
 * Returns undefined for an ordinary request, including one for a token that belongs to another
 * program.
 */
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
    : { is: "local_reply", status: 200, flag: "-", details: "acme_challenge", body, fields: [] };
}
