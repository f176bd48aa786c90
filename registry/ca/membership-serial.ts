// Encodes a group member's membership id in its host certificate's serial number (ADR 75). A group
// reuses host names, so the server accepts such a certificate only for the membership it was issued
// to. The check does not depend on clocks.
//
//   1 byte 0x6d | 10 bytes membership id | 9 random bytes        20 bytes, the most that RFC 5280 4.1.2.2 allows
//
// All other serial numbers of this CA have 16 bytes.
import { randomBytes } from "node:crypto";

const FORM = /^6d([0-9a-f]{20})[0-9a-f]{18}$/;

/** `membership`: 20 hex digits. Returns hex. */
export const serialFor = (membership: string): string =>
  `6d${membership}${randomBytes(9).toString("hex")}`;

/** Undefined: the certificate was not issued to a member of a group. */
export const membershipIn = (serial: string): string | undefined =>
  FORM.exec(serial.toLowerCase())?.[1];
