// Reads and writes a joined host's state files: `host.json` (name and server URLs) and `trust.json`
// (trusted roots). Keys are stored next to them in identities/; see
// agent/control/identity/identity-files.ts.
import { join } from "node:path";
import { isUrlList } from "#agent/api/session/server-list.ts";
import { REMOVED_FILE } from "#agent/api/session/session.ts";
import { readIfExists, writeDurably } from "#agent/io/atomic-file.ts";
import type { StateFiles } from "#agent/io/state-files.ts";
import { TrustBundle, type TrustRoots } from "#agent/pki/trust-bundle.ts";
import { type ChoiceDeps, LEARNED_MAX, ServerChoice } from "./server-choice.ts";

export interface HostState {
  readonly host: string;
  readonly trustDomain: string;
  /** https URLs of config servers. */
  readonly servers: readonly string[];
  readonly joinedAtMs: number;
}

export const TRUST_FILE = "trust.json";
const SERVERS_FILE = "servers.json";
const STATE_BYTES_MAX = 1_048_576;

/** Resolves to undefined if this host has not joined. Throws if the file is corrupt. */
export async function readHostState(stateDir: string): Promise<HostState | undefined> {
  return (await readJson(onDisk(stateDir), "host.json")) as HostState | undefined;
}
export async function writeHostState(stateDir: string, state: HostState): Promise<void> {
  await writeDurably(join(stateDir, "host.json"), `${JSON.stringify(state, undefined, 2)}\n`);
}

/**
 * Combines the token's servers with those in `servers.json`. That file is ignored if it is corrupt
 * or from an earlier membership.
 */
export async function openServerChoice(
  files: StateFiles,
  { host, servers, joinedAtMs }: HostState,
  { random }: Pick<ChoiceDeps, "random">,
): Promise<ServerChoice> {
  const found = await readJson(files, SERVERS_FILE).catch(() => undefined);
  const stored = (found ?? {}) as Partial<HostState> & { readonly movedTo?: unknown };
  const isOurs = stored.joinedAtMs === joinedAtMs && isUrlList(stored.servers, LEARNED_MAX);
  const onLearned = (urls: readonly string[], movedTo: readonly string[]): void =>
    void files.store(SERVERS_FILE, `${JSON.stringify({ joinedAtMs, servers: urls, movedTo })}\n`);
  const learned = (isOurs && stored.servers) || servers;
  const movedTo = isOurs && isUrlList(stored.movedTo, LEARNED_MAX) ? stored.movedTo : [];
  return new ServerChoice({ host, servers, learned, movedTo }, { random, onLearned });
}

/** See REMOVED_FILE. */
export function recordRemoval(files: StateFiles, host: HostState): void {
  void files.store(REMOVED_FILE, `${host.joinedAtMs}\n`);
}

const trustText = ({ trustDomain, roots }: TrustRoots): string =>
  `${JSON.stringify({ trustDomain, roots }, undefined, 2)}\n`;

/** For a join, which must fail if it cannot write. */
export async function writeTrust(stateDir: string, trust: TrustRoots): Promise<void> {
  await writeDurably(join(stateDir, TRUST_FILE), trustText(trust));
}
export function storeTrust(files: StateFiles, trust: TrustRoots): void {
  void files.store(TRUST_FILE, trustText(trust));
}

/**
 * Loads the trust bundle from the last join or renewal. Throws if there is none, because no peer
 * could be verified.
 */
export async function openTrust(files: StateFiles): Promise<TrustBundle> {
  const stored = (await readJson(files, TRUST_FILE)) as TrustRoots | undefined;
  const trust = new TrustBundle(stored?.trustDomain ?? "");
  const replaced = trust.replace(stored?.roots ?? []);
  if (replaced.ok) return trust;
  throw new Error(
    `${join(files.directory, TRUST_FILE)} is missing or damaged (${replaced.error}): join again with a new token`,
  );
}

type Reader = Pick<StateFiles, "directory" | "read">;

const onDisk = (directory: string): Reader => ({
  directory,
  read: (path, bytesMax) => readIfExists(join(directory, path), bytesMax),
});

async function readJson(files: Reader, path: string): Promise<unknown> {
  const text = await files.read(path, STATE_BYTES_MAX);
  if (text === undefined) return undefined;
  try {
    return JSON.parse(text);
  } catch {
    throw new Error(
      `${join(files.directory, path)} is damaged: restore it, or remove the state directory and join with a new token`,
    );
  }
}
