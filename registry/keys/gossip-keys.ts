// Derives the gossip keyring from the mesh secret, one key per day. All servers compute the same
// keys without coordination.
import { createHmac } from "node:crypto";

/**
 * Equal to a host certificate's lifetime: a host that is disconnected for longer must contact a
 * server anyway.
 */
export const KEY_LIFETIME_MS = 86_400_000;

/**
 * The keys in base64, as sent to agents: today's (encrypts), then tomorrow's and yesterday's
 * (decrypt only). This tolerates a member that rotates slightly early or late. `secret` is
 * MeshKeys.gossip.
 */
export function gossipKeys(secret: Uint8Array, wallMs: number): readonly string[] {
  const day = Math.floor(wallMs / KEY_LIFETIME_MS);
  return [day, day + 1, day - 1].map((one) =>
    createHmac("sha256", secret).update(`gossip key ${one}`).digest("base64"),
  );
}
