// Answers to authorities that give certificates, as the agent's main thread keeps them: a file for each token, in one directory.
import { readFileSync } from "node:fs";
import { CHALLENGE_TOKEN } from "../../base/net/acme-challenge.ts";

/** Undefined: the config server gave out no such token. */
export function readChallenge(directory: string, token: string): string | undefined {
  if (!CHALLENGE_TOKEN.test(token)) return undefined;
  try {
    return readFileSync(`${directory}/${token}`, "utf8");
  } catch {
    return undefined;
  }
}
