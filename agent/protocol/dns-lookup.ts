// Encodes the agent's own DNS address queries and parses the responses. Strict: an incomplete or
// malformed response is an error. RFC 1035, 2308 (negative caching), 3596 (AAAA), 6891 (EDNS).
import { type Answer, decode, encode, type Packet, RECURSION_DESIRED } from "dns-packet";
import { err, ok, type Result } from "#agent/base/result.ts";

export type AddressType = "A" | "AAAA";
export type LookupType = AddressType | "PTR";

export interface LookedUp {
  /**
   * In the order of the response. Empty if the name does not exist or has no address of this
   * family. For PTR, these are host names.
   */
  readonly addresses: readonly string[];
  /** The targets of the CNAME chain, in order. Absent: the name is no alias. */
  readonly aliases?: readonly string[];
  /**
   * The shortest TTL along the CNAME chain. Without addresses, the zone's negative TTL. 0 if none
   * is given.
   */
  readonly ttlSeconds: number;
}

/** Larger responses come over TCP. This is below the MTU of any reasonable path (RFC 9715). */
const EDNS_BYTES = 1232;
/** Maximum length of a CNAME chain. */
const ALIASES_MAX = 16;
const HEADER_BYTES = 12;
const RESPONSE_CODES: Readonly<Record<number, string>> = {
  1: "FORMERR",
  2: "SERVFAIL",
  4: "NOTIMP",
  5: "REFUSED",
};
const NXDOMAIN = 3;

/** Encodes a query with id 0, which the sender replaces. `name` has no trailing dot. */
export const writeLookup = (name: string, type: LookupType): Uint8Array =>
  encode({
    type: "query",
    id: 0,
    flags: RECURSION_DESIRED,
    questions: [{ name, type }],
    additionals: [
      {
        name: ".",
        type: "OPT",
        udpPayloadSize: EDNS_BYTES,
        extendedRcode: 0,
        ednsVersion: 0,
        flags: 0,
        flag_do: false,
        options: [],
      },
    ],
  });

/** Returns the end offset of the question section that writeLookup() writes. */
export const questionEndOf = (name: string): number =>
  // Each dot becomes a length byte, plus one at the start and one at the end. Then come type and
  // class.
  HEADER_BYTES + name.length + 2 + 4;

/**
 * Parses a response. Never throws. The error `truncated` means retry over TCP; other errors are log
 * text.
 */
export function readLookup(
  message: Uint8Array,
  name: string,
  type: LookupType,
): Result<LookedUp, string> {
  const code = (message[3] ?? 0) & 15;
  if (message.length >= HEADER_BYTES && code !== 0 && code !== NXDOMAIN)
    return err(RESPONSE_CODES[code] ?? `response code ${code}`);
  let packet: Packet;
  try {
    packet = decode(Buffer.from(message));
  } catch {
    // dns-packet reports malformed input only by throwing.
    return err("a malformed response");
  }
  if (((message[2] as number) & 2) !== 0) return err("truncated");
  const found = followAliases(packet.answers ?? [], name.toLowerCase(), type);
  if (found === undefined) return err("a broken CNAME chain");
  return ok(found.addresses.length > 0 ? found : { ...found, ttlSeconds: absentFor(packet) });
}

/** Follows the CNAME chain. Returns undefined if it loops or is too long. */
function followAliases(
  answers: readonly Answer[],
  name: string,
  type: LookupType,
): LookedUp | undefined {
  let owner = name;
  const aliases: string[] = [];
  let ttlSeconds = Number.POSITIVE_INFINITY;
  for (let step = 0; step <= ALIASES_MAX; step++) {
    const own = answers.filter((one) => one.name.toLowerCase() === owner);
    const addresses: string[] = [];
    for (const one of own) {
      if (one.type !== type) continue;
      addresses.push(one.data);
      ttlSeconds = Math.min(ttlSeconds, one.ttl ?? 0);
    }
    const chain = step === 0 ? {} : { aliases };
    if (addresses.length > 0) return { addresses: [...new Set(addresses)], ttlSeconds, ...chain };
    const alias = own.find((one) => one.type === "CNAME");
    if (alias?.type !== "CNAME") return { addresses: [], ttlSeconds: 0, ...chain };
    ttlSeconds = Math.min(ttlSeconds, alias.ttl ?? 0);
    aliases.push(alias.data);
    owner = alias.data.toLowerCase();
  }
  return undefined;
}

function absentFor({ authorities }: Packet): number {
  const start = authorities?.find((one) => one.type === "SOA");
  return start?.type === "SOA" ? Math.min(start.ttl ?? 0, start.data.minimum ?? 0) : 0;
}
