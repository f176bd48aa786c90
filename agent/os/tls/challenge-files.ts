// Reads ACME HTTP-01 challenge responses, which the agent's main thread stores in one directory,
// one file per token. It also sends them all to the data threads.

import { CHALLENGE_TOKEN } from "#agent/contracts/certificates/acme-challenge.ts";
import { isInMemory, readCredentialFile } from "./credential-files.ts";

/** Returns undefined if the config server issued no such token. */
export function readChallenge(directory: string, token: string): string | undefined {
  if (!CHALLENGE_TOKEN.test(token)) return undefined;
  const path = `${directory}/${token}`;
  // Any client can ask for a token, and must not make this thread wait for the disk.
  if (!isInMemory(path)) return undefined;
  try {
    return readCredentialFile(path);
  } catch {
    return undefined;
  }
}
