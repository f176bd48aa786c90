// Reads and writes a joined host's state files: `host.json` (name and server URLs) and `trust.json`
// (trusted roots). Keys are stored next to them in identities/; see
// agent/control/identity/identity-files.ts.
import { join } from "node:path";
import { isUrlList } from "../../api/session/server-list.ts";
import { REMOVED_FILE } from "../../api/session/session.ts";
import type { Log } from "../../base/log.ts";
import { Serial } from "../../base/serial.ts";
import { readIfExists, writeDurably } from "../../io/atomic-file.ts";
import { TrustBundle, type TrustRoots } from "../../pki/trust-bundle.ts";
import { type ChoiceDeps, LEARNED_MAX, ServerChoice } from "./server-choice.ts";

export interface HostState {
  readonly host: string;
  readonly trustDomain: string;
  /** https URLs of config servers. */
  readonly servers: readonly string[];
  readonly joinedAtMs: number;
}

const STATE_BYTES_MAX = 1_048_576;

/** Resolves to undefined if this host has not joined. Throws if the file is corrupt. */
export async function readHostState(stateDir: string): Promise<HostState | undefined> {
  return (await readJson(join(stateDir, "host.json"))) as HostState | undefined;
}
export async function writeHostState(stateDir: string, state: HostState): Promise<void> {
  await writeDurably(join(stateDir, "host.json"), `${JSON.stringify(state, undefined, 2)}\n`);
}

/**
 * Combines the token's servers with those in `servers.json`. That file is ignored if it is corrupt
 * or from an earlier membership.
 */
export async function openServerChoice(
  stateDir: string,
  { host, servers, joinedAtMs }: HostState,
  { random, log }: Pick<ChoiceDeps, "random"> & { readonly log: Log },
): Promise<ServerChoice> {
  const path = join(stateDir, "servers.json");
  const stored = ((await readJson(path).catch(() => undefined)) ?? {}) as Partial<HostState>;
  const isOurs = stored.joinedAtMs === joinedAtMs && isUrlList(stored.servers, LEARNED_MAX);
  const writes = new Serial();
  const onLearned = (urls: readonly string[]): void => {
    writes
      .run(() => writeDurably(path, `${JSON.stringify({ joinedAtMs, servers: urls })}\n`))
      .catch((cause) => log.warn("cannot store the list of servers", { cause: String(cause) }));
  };
  const learned = (isOurs && stored.servers) || servers;
  return new ServerChoice({ host, servers, learned }, { random, onLearned });
}

/** See REMOVED_FILE. Never rejects. */
export async function recordRemoval(stateDir: string, host: HostState, log: Log): Promise<void> {
  await writeDurably(join(stateDir, REMOVED_FILE), `${host.joinedAtMs}\n`).catch((cause: unknown) =>
    log.warn("cannot record that this host was removed", { cause: String(cause) }),
  );
}

export async function readTrust(stateDir: string): Promise<TrustRoots | undefined> {
  return (await readJson(join(stateDir, "trust.json"))) as TrustRoots | undefined;
}
export async function writeTrust(
  stateDir: string,
  { trustDomain, roots }: TrustRoots,
): Promise<void> {
  await writeDurably(
    join(stateDir, "trust.json"),
    `${JSON.stringify({ trustDomain, roots }, undefined, 2)}\n`,
  );
}

/**
 * Loads the trust bundle from the last join or renewal. Throws if there is none, because no peer
 * could be verified.
 */
export async function openTrust(stateDir: string): Promise<TrustBundle> {
  const stored = await readTrust(stateDir);
  const trust = new TrustBundle(stored?.trustDomain ?? "");
  const replaced = trust.replace(stored?.roots ?? []);
  if (replaced.ok) return trust;
  throw new Error(
    `${join(stateDir, "trust.json")} is missing or damaged (${replaced.error}): join again with a new token`,
  );
}

async function readJson(path: string): Promise<unknown> {
  const text = await readIfExists(path, STATE_BYTES_MAX);
  if (text === undefined) return undefined;
  try {
    return JSON.parse(text);
  } catch {
    throw new Error(
      `${path} is damaged: restore it, or remove the state directory and join with a new token`,
    );
  }
}
