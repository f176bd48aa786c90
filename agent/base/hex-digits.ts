// Hexadecimal digits for random ids, four at a time.

/**
 * Converts the low nibble of each byte to a lower-case ASCII hex digit. Adding 6 carries for values
 * above 9, which become letters.
 */
export function fourDigitsOf(bits: number): number {
  const nibbles = bits & 0x0f0f0f0f;
  return nibbles + 0x30303030 + 39 * (((nibbles + 0x06060606) >> 4) & 0x01010101);
}
