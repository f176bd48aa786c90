// Derives the ids in a leaf's serial number from its host's record (ADR 124). A host that joins again
// after its removal, and a grant that is given again, get new ids. See revoked-serials.ts.
import { randomBytes } from "node:crypto";
import {
  GRANT_ID_CHARS,
  MEMBERSHIP_ID_CHARS,
  SERIAL_CHARS,
} from "#agent/contracts/certificates/revoked-serials.ts";
import { sha256Hex } from "#agent/io/sha256.ts";

/** The fields of a HostRecord that determine its ids. */
export interface Membership {
  readonly name: string;
  /** Serves as a nonce here, and is compared with no clock. */
  readonly memberSinceMs?: number;
  readonly group?: { readonly membership: string } | undefined;
  readonly grantGenerations?: { readonly [account: string]: number } | undefined;
}

export const membershipIdOf = ({ name, memberSinceMs, group }: Membership): string =>
  `6d${sha256Hex(`${name} ${memberSinceMs} ${group?.membership}`)}`.slice(0, MEMBERSHIP_ID_CHARS);

export const generationOf = (host: Membership, account: string): number =>
  host.grantGenerations?.[account] ?? 0;

/** `account` is `NAMESPACE/ACCOUNT`. */
export function grantIdOf(host: Membership, account: string): string {
  const membership = membershipIdOf(host);
  const grant = sha256Hex(`${membership} ${account} ${generationOf(host, account)}`);
  return `${membership}${grant}`.slice(0, GRANT_ID_CHARS);
}

/** Returns a new serial number in hex. */
export const serialFor = (host: Membership, account: string): string =>
  grantIdOf(host, account) + randomBytes((SERIAL_CHARS - GRANT_ID_CHARS) / 2).toString("hex");
