// Hexadecimal digits for random ids, four at a time.

/** The low half of each byte as a lower-case digit. Adding 6 carries for those above 9, which become letters. */
export function fourDigitsOf(bits: number): number {
  const nibbles = bits & 0x0f0f0f0f;
  return nibbles + 0x30303030 + 39 * (((nibbles + 0x06060606) >> 4) & 0x01010101);
}
