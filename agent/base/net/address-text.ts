// Formats `ADDRESS:PORT`. Each logged request needs the two texts of its connection, so a small
// cache holds the recent ones. A field on each connection would cost the idle ones memory.

const SLOTS = 1_024;
let cache: ({ address: string; port: number; text: string } | undefined)[] | undefined;

/** An IPv6 address gets no brackets. */
export function addressText(address: string, port: number): string {
  cache ??= Array.from({ length: SLOTS });
  const slot = (port >> 1) % SLOTS; // Linux gives connect() the even ports first
  const cached = cache[slot];
  if (cached?.port === port && cached.address === address) return cached.text;
  const text = `${address}:${port}`;
  cache[slot] = { address, port, text };
  return text;
}
