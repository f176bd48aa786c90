// Persists the keys of JWT issuers, so that a restarted agent can verify tokens while their issuer
// is unavailable.
import { join } from "node:path";
import { isMapping } from "../../api/schema/document.ts";
import { parseKeySet } from "../../api/security/jwks.ts";
import { readIfExists, writeDurably } from "../../io/atomic-file.ts";
import type { KeyStore } from "./jwks-refresher.ts";

const BYTES_MAX = 16 * 1_048_576;

/** `mayWrite` returns false in an old process, because the state directory has a single writer. */
export function issuerKeyStore(stateDir: string, mayWrite = (): boolean => true): KeyStore {
  const path = join(stateDir, "issuer-keys.json");
  return {
    read: async () => {
      const text = await readIfExists(path, BYTES_MAX).catch(() => undefined);
      return text === undefined ? {} : keysIn(text);
    },
    write: async (keys) => {
      if (mayWrite()) await writeDurably(path, JSON.stringify(keys));
    },
  };
}

/** Skips unreadable entries, which are fetched again. */
function keysIn(text: string) {
  try {
    const found: unknown = JSON.parse(text);
    const sets = Object.entries(isMapping(found) ? found : {}).map(([url, keys]) => {
      return [url, parseKeySet(JSON.stringify({ keys })) ?? []] as const;
    });
    return Object.fromEntries(sets.filter(([, keys]) => keys.length > 0));
  } catch {
    return {};
  }
}
