// Persists the keys of JWT issuers, so that a restarted agent can verify tokens while their issuer
// is unavailable.
import { isMapping } from "#agent/api/schema/document.ts";
import { parseKeySet } from "#agent/api/security/jwks.ts";
import { tryParseJson } from "#agent/base/format/json.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import type { KeyStore } from "./jwks-refresher.ts";

const FILE = "issuer-keys.json";
const BYTES_MAX = 16 * 1_048_576;

export function issuerKeyStore(files: StateFiles): KeyStore {
  return {
    read: async () => {
      const text = await files.read(FILE, BYTES_MAX).catch(() => undefined);
      return text === undefined ? {} : keysIn(text);
    },
    write: (keys) => void files.store(FILE, JSON.stringify(keys)),
  };
}

/** Skips unreadable entries, which are fetched again. */
function keysIn(text: string) {
  const found = tryParseJson(text);
  const sets = Object.entries(isMapping(found) ? found : {}).map(([url, keys]) => {
    return [url, parseKeySet(JSON.stringify({ keys })) ?? []] as const;
  });
  return Object.fromEntries(sets.filter(([, keys]) => keys.length > 0));
}
