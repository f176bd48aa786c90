// Stores the gateway certificates and ACME challenge responses that the config server sends. Data
// threads read them from the state directory (agent/os/tls/credential-files.ts), even while the
// server is unavailable.
import { isMapping } from "#agent/api/schema/document.ts";
import {
  type AcmeChallenge,
  CREDENTIAL_NAME,
  CREDENTIAL_PART_CHARS_MAX,
  CREDENTIALS_MAX,
  type HostCredential,
} from "#agent/api/session/credentials.ts";
import type { OidcCredential } from "#agent/api/session/oidc.ts";
import type { ServerMessage } from "#agent/api/session/session.ts";
import type { Timer, Timers } from "#agent/base/clock.ts";
import type { Log } from "#agent/base/log.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { CHALLENGE_TOKEN } from "#agent/contracts/certificates/acme-challenge.ts";
import type { FileContent, StateFiles } from "#agent/io/state-files.ts";

export type CredentialsMessage = Extract<ServerMessage, { type: "credentials" }>;

/** Subdirectory of the state directory. Only this module writes there. */
export const GIVEN_CREDENTIALS = "given-credentials";
/** The directories that are searched for a named credential, in order. */
export const credentialDirsOf = (stateDir: string): string[] => [
  "/etc/ironmesh/credentials",
  ...["credentials", GIVEN_CREDENTIALS].map((name) => `${stateDir}/${name}`),
];
/** Subdirectory for ACME challenges, read by agent/os/tls/challenge-files.ts. */
export const GIVEN_CHALLENGES = "given-challenges";
/**
 * Delay before unused credentials are removed. Data threads may still serve an older version that
 * needs them.
 */
export const REMOVAL_DELAY_MS = 60_000;
/** UTF-8 takes up to 4 bytes per character. */
const FILE_BYTES_MAX = 4 * CREDENTIAL_PART_CHARS_MAX;

/** Key and chain share one file, so that a thread never reads a mismatched pair. */
const FILES = { pair: "tls.pem", authorities: "ca.crt", oidc: "oidc.json" } as const;

/** One name on each line. */
const ORDERED_CREDENTIALS = "ordered-credentials";

/** The credentials that have an ACME order. */
export function readOrderedCredentials(files: StateFiles): ReadonlySet<string> {
  try {
    return new Set(files.readCached(ORDERED_CREDENTIALS)?.split("\n"));
  } catch {
    return new Set(); // the next session replaces an unreadable file
  }
}

/** Undefined if the secret is missing or damaged, or has no client secret. */
export function readOidcCredential(files: StateFiles, name: string): OidcCredential | undefined {
  const path = `${GIVEN_CREDENTIALS}/${name}/${FILES.oidc}`;
  try {
    const credential = JSON.parse(files.readCached(path) ?? "null");
    return isMapping(credential?.cookieKeys) ? credential : undefined;
  } catch {
    return undefined; // the next session replaces an unreadable file
  }
}

export interface GatewaySecretsDeps {
  readonly files: StateFiles;
  readonly timers: Timers;
  readonly log: Log;
}

export class GatewaySecrets {
  readonly #deps: GatewaySecretsDeps;
  /** Credentials accumulated until the last message of a batch. */
  #received: HostCredential[] = [];
  #removalTimer: Timer | undefined;

  constructor(deps: GatewaySecretsDeps) {
    this.#deps = deps;
  }

  /** Does not wait for the disk. The data threads get the content from watchUnstoredSecrets(). */
  async receive({ credentials, challenges, isLast }: CredentialsMessage): Promise<void> {
    this.#received.push(...credentials);
    if (this.#received.length > CREDENTIALS_MAX) throw new Error("credentials without end");
    if (!isLast) return;
    const given = this.#received;
    this.#received = [];
    const ordered = given.flatMap(({ name, isOrdered }) => (isOrdered ? name : []));
    void this.#deps.files.store(ORDERED_CREDENTIALS, ordered.join("\n") || undefined);
    for (const one of given) await this.#store(one);
    await this.#storeChallenges(challenges);
    const names = new Set(given.map(({ name }) => name));
    this.#removalTimer?.cancel();
    this.#removalTimer = this.#deps.timers.after(REMOVAL_DELAY_MS, () => {
      this.#removeOthers(names).catch((cause: unknown) =>
        this.#deps.log.warn("cannot remove unused credentials", {
          cause: String(cause),
        }),
      );
    });
  }

  /** Discards a partial batch, because a new session sends all credentials again. */
  discardPartial(): void {
    this.#received = [];
  }

  stop(): void {
    this.#removalTimer?.cancel();
  }

  async #store({ name, pair, authorities, oidc }: HostCredential): Promise<void> {
    const { files, log } = this.#deps;
    const directory = `${GIVEN_CREDENTIALS}/${name}`;
    const wanted = [
      { path: `${directory}/${FILES.pair}`, text: pair },
      { path: `${directory}/${FILES.authorities}`, text: authorities },
      { path: `${directory}/${FILES.oidc}`, text: oidc },
    ];
    const before = await Promise.all(
      wanted.map(({ path }) => files.read(path, FILE_BYTES_MAX).catch(() => "")),
    );
    if (!files.isPending(directory) && wanted.every(({ text }, i) => text === before[i])) return;
    void files.storeGroup(directory, wanted);
    log.info("received a credential from the config server", { name });
  }

  async #storeChallenges(challenges: readonly AcmeChallenge[]): Promise<void> {
    const { files } = this.#deps;
    const texts = new Map(challenges.map((one) => [one.token, one.keyAuthorization]));
    const before = await files.names(GIVEN_CHALLENGES).catch(() => []);
    void files.storeGroup(
      GIVEN_CHALLENGES,
      [...new Set([...before, ...texts.keys()])].map((token) => ({
        path: `${GIVEN_CHALLENGES}/${token}`,
        text: texts.get(token),
      })),
    );
  }

  async #removeOthers(needed: ReadonlySet<string>): Promise<void> {
    const { files, log } = this.#deps;
    for (const name of await files.names(GIVEN_CREDENTIALS)) {
      if (needed.has(name)) continue;
      void files.store(`${GIVEN_CREDENTIALS}/${name}`, undefined);
      log.info("removed an unused credential", { name });
    }
  }
}

/** The absolute paths of the challenge responses that an earlier process has stored. */
export async function storedChallengePaths(files: StateFiles): Promise<readonly string[]> {
  const tokens = await files.names(GIVEN_CHALLENGES).catch(() => []);
  return tokens.map((token) => `${files.directory}/${GIVEN_CHALLENGES}/${token}`);
}

/**
 * Calls `publish` with the credentials and challenges that are not on disk, now and after each
 * change. The paths are absolute.
 */
export function watchUnstoredSecrets(
  files: StateFiles,
  publish: (unstored: readonly FileContent[]) => void,
): void {
  const isSecret = (group: string): boolean =>
    group === GIVEN_CHALLENGES || group.startsWith(`${GIVEN_CREDENTIALS}/`);
  let published = new Set<readonly FileContent[]>();
  const update = (): void => {
    const groups = files.unstored.flatMap(([name, group]) => (isSecret(name) ? [group] : []));
    // Each message has the whole list, so progress within a batch is not published.
    const isKnown = groups.every((group) => published.has(group));
    if (isKnown && (groups.length > 0 || published.size === 0)) return;
    published = new Set(groups);
    publish(groups.flat().map(({ path, text }) => ({ path: `${files.directory}/${path}`, text })));
  };
  files.watch((group) => {
    if (isSecret(group)) queueMicrotask(update);
  });
  update();
}

/**
 * Validates the message. Names become file paths, so only names that cannot escape the directory
 * are accepted.
 */
export function parseCredentials(message: {
  readonly [name: string]: unknown;
}): Result<CredentialsMessage, string> {
  const { credentials, challenges, isLast } = message;
  if (!Array.isArray(credentials) || credentials.length > CREDENTIALS_MAX)
    return err("too many credentials at once");
  const parsed: HostCredential[] = [];
  for (const one of credentials) {
    const { name, pair, authorities, oidc, isOrdered } = isMapping(one) ? one : {};
    if (typeof name !== "string" || !CREDENTIAL_NAME.test(name))
      return err("a credential without a name");
    if (!isPart(pair) || !isPart(authorities) || !isPart(oidc))
      return err("a credential is not text");
    parsed.push({ name, pair, authorities, oidc, ...(isOrdered === true ? { isOrdered } : {}) });
  }
  if (
    !Array.isArray(challenges) ||
    challenges.length > CHALLENGES_MAX ||
    !challenges.every(isChallenge)
  )
    return err("the ACME challenges are malformed");
  return ok({ type: "credentials", credentials: parsed, challenges, isLast: isLast === true });
}

/** A certificate has 100 names at most. */
const CHALLENGES_MAX = 1_000;
const KEY_AUTHORIZATION_CHARS_MAX = 1_024;

function isChallenge(value: unknown): value is AcmeChallenge {
  const { token, keyAuthorization } = isMapping(value) ? value : {};
  return (
    typeof token === "string" &&
    CHALLENGE_TOKEN.test(token) &&
    typeof keyAuthorization === "string" &&
    keyAuthorization.length <= KEY_AUTHORIZATION_CHARS_MAX
  );
}

const isPart = (value: unknown): value is string | undefined =>
  value === undefined ||
  (typeof value === "string" && value.length <= 2 * CREDENTIAL_PART_CHARS_MAX);
