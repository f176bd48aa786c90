// The request of a join, kept on disk until its answer is there too. A server answers the same request again, so a lost answer costs no token.
import { join } from "node:path";
import { readIfExists, removeDurably, writeDurably } from "../../os/files/atomic-file.ts";
import { sha256Hex } from "../../pki/sha256.ts";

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

/** The request that was made for this token and identity before, or else a new one. */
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

/** The host name of the request that was made for this token before. The server may have admitted it although no answer came. */
export async function attemptedName(stateDir: string, secret: string): Promise<string | undefined> {
  const stored = await readAttempt(stateDir);
  if (stored?.secretSha256 !== sha256Hex(secret)) return undefined;
  return /\/sa\/host\.([^/]+)$/.exec(stored.identity)?.[1];
}

export const forgetAttempt = (stateDir: string): Promise<void> => removeDurably(pathIn(stateDir));

/** A damaged file is replaced. */
async function readAttempt(stateDir: string): Promise<StoredAttempt | undefined> {
  try {
    return JSON.parse((await readIfExists(pathIn(stateDir), BYTES_MAX)) ?? "") as StoredAttempt;
  } catch {
    return undefined;
  }
}
