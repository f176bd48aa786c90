// The layout of a leaf's serial number, which names the membership and the grant that it was issued
// for (ADR 124). A revocation is a prefix of it, so the check needs no clock.
//
//   0x6d | 9 bytes membership | 4 bytes grant | 6 random bytes      the 20 bytes of RFC 5280 4.1.2.2
//
// The config servers' own certificates have 16 random bytes.

/** Lengths in hex digits, counted from the start of the serial number. */
export const MEMBERSHIP_ID_CHARS = 20;
export const GRANT_ID_CHARS = 28;
export const SERIAL_CHARS = 40;

/** `revoked` holds membership ids and grant ids in lower case. `serial` is hex in either case. */
export function isRevoked(serial: string, revoked: ReadonlySet<string>): boolean {
  const grant = serial.slice(0, GRANT_ID_CHARS).toLowerCase();
  return revoked.has(grant) || revoked.has(grant.slice(0, MEMBERSHIP_ID_CHARS));
}
