// Ids of decisions, which record a denied call and the policy that denied it. The id
// appears in the response (x-ironmesh-decision), the agent's log and the access log. The record
// stays on the denying host (agent/observe/logs/denial-log.ts).

/** Maximum length of a response as JSON. A longer one is sent with fewer rules. */
export const DECISION_RESPONSE_CHARS_MAX = 262_144;

// Decision ids are TAG-NONCE-COUNT in Crockford's base 32. The tag locates the host without
// revealing its name. The nonce is fixed for a data thread's lifetime.

const DIGITS = "0123456789abcdefghjkmnpqrstvwxyz";
const ID = /^([0-9a-hjkmnp-tv-z]{6})-[0-9a-hjkmnp-tv-z]{5}-[0-9a-hjkmnp-tv-z]{1,10}$/;

/** Encodes `value`, padded to at least `digits` digits. */
export function base32(value: number, digits: number): string {
  let text = "";
  for (let left = value; left > 0 || text.length < digits; left = Math.floor(left / 32))
    text = DIGITS.charAt(left % 32) + text;
  return text;
}

/** 30 bits of FNV-1a. If two hosts share a tag, both are queried. */
export function hostTag(host: string): string {
  let hash = 0x811c9dc5;
  for (let i = 0; i < host.length; i++)
    hash = Math.imul(hash ^ host.charCodeAt(i), 0x01000193) >>> 0;
  return base32(hash % 2 ** 30, 6);
}

/** Returns the host tag of a decision id, or undefined if the id is malformed. */
export const tagOf = (id: string): string | undefined => ID.exec(id)?.[1];
