// Orders gossip members by a hash of their names, which decides their heartbeat neighbours.

/**
 * A member's position in the ring of neighbours (neighbours.ts). It is FNV-1a of the name with a
 * final mix, because names often differ only in their last digit.
 */
export function ringHash(name: string): number {
  let hash = 0x811c9dc5;
  for (let i = 0; i < name.length; i++) hash = Math.imul(hash ^ name.charCodeAt(i), 0x0100_0193);
  hash = Math.imul(hash ^ (hash >>> 16), 0x85eb_ca6b);
  return (hash ^ (hash >>> 13)) >>> 0;
}
