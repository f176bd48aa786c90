// Persists a join request until its response is stored. The server accepts a repeat of the same
// request, so a lost response does not waste the token.
import { join } from "node:path";
import { tryParseJson } from "#agent/base/format/json.ts";
import { readIfExists, removeDurably, writeDurably } from "#agent/io/atomic-file.ts";
import { sha256Hex } from "#agent/io/sha256.ts";

interface Attempt {
  readonly csrPem: string;
  readonly keyPem: string;
}
interface StoredAttempt extends Attempt {
  readonly secretSha256: string;
  readonly identity: string;
}

const BYTES_MAX = 16_384;
const pathIn = (stateDir: string): string => join(stateDir, "join-attempt.json");

/** Returns the earlier request for this token and identity, or creates and stores a new one. */
export async function attemptOf(
  stateDir: string,
  { secret, identity }: { readonly secret: string; readonly identity: string },
  make: () => Promise<Attempt>,
): Promise<Attempt> {
  const secretSha256 = sha256Hex(secret);
  const stored = await readAttempt(stateDir);
  if (stored?.secretSha256 === secretSha256 && stored.identity === identity) return stored;
  const made = await make();
  const attempt: StoredAttempt = { ...made, secretSha256, identity };
  await writeDurably(pathIn(stateDir), JSON.stringify(attempt));
  return made;
}

/**
 * The host name in an earlier request with this token. The server may have admitted it although no
 * response arrived.
 */
export async function attemptedName(stateDir: string, secret: string): Promise<string | undefined> {
  const stored = await readAttempt(stateDir);
  if (stored?.secretSha256 !== sha256Hex(secret)) return undefined;
  return /\/sa\/host\.([^/]+)$/.exec(stored.identity)?.[1];
}

export const forgetAttempt = (stateDir: string): Promise<void> => removeDurably(pathIn(stateDir));

/** Returns undefined for a missing or corrupt file, which is then overwritten. */
async function readAttempt(stateDir: string): Promise<StoredAttempt | undefined> {
  const text = await readIfExists(pathIn(stateDir), BYTES_MAX).catch(() => undefined);
  return tryParseJson(text ?? "") as StoredAttempt | undefined;
}
