// A unit for fc.string().
import fc from "fast-check";

/** Any code point but a surrogate, like the unit "binary", which takes a second of CPU to set up. */
export const anyCodePoint = fc
  .oneof(fc.nat(0x7f), fc.nat(0xd7ff), fc.integer({ min: 0xe000, max: 0x10ffff }))
  .map((point) => String.fromCodePoint(point));
