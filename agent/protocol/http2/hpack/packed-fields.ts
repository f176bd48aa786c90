// The names and values of an HPACK table (RFC 7541 2.3), packed into one array. Entries are not
// objects, so they create no garbage, and a field is copied out in one piece.

/**
 * Offsets per entry: the name's start, the name's end (where the value starts), and the value's
 * end.
 */
export const OFFSETS = 3;

export interface PackedFields {
  readonly bytes: Uint8Array;
  /** An entry has nameStart, nameEnd and valueEnd at slot, slot + 1 and slot + 2. */
  readonly at: Int32Array;
}
