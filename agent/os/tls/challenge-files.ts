// Reads ACME HTTP-01 challenge responses, which the agent's main thread stores in one directory,
// one file per token.

import { CHALLENGE_TOKEN } from "#agent/base/net/acme-challenge.ts";
import { readCredentialFile } from "./credential-files.ts";

/** Returns undefined if the config server issued no such token. */
export function readChallenge(directory: string, token: string): string | undefined {
  if (!CHALLENGE_TOKEN.test(token)) return undefined;
  try {
    return readCredentialFile(`${directory}/${token}`);
  } catch {
    return undefined;
  }
}
