// Stores the gateway certificates and ACME challenge responses that the config server sends. Data
// threads read them from the state directory (agent/os/tls/tls-files.ts), even while the server is
// unavailable.
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { isMapping } from "../../api/schema/document.ts";
import {
  type AcmeChallenge,
  CREDENTIAL_NAME,
  CREDENTIAL_PART_CHARS_MAX,
  CREDENTIALS_MAX,
  type HostCredential,
} from "../../api/session/credentials.ts";
import type { ServerMessage } from "../../api/session/session.ts";
import type { Timer, Timers } from "../../base/clock.ts";
import type { Log } from "../../base/log.ts";
import { CHALLENGE_TOKEN } from "../../base/net/acme-challenge.ts";
import { err, ok, type Result } from "../../base/result.ts";
import { namesIn, readIfExists, removeDurably, writeDurably } from "../../io/atomic-file.ts";

export type CredentialsMessage = Extract<ServerMessage, { type: "credentials" }>;

/** Subdirectory of the state directory. Only this module writes there. */
export const GIVEN_CREDENTIALS = "given-credentials";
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
const FILES = { pair: "tls.pem", authorities: "ca.crt" } as const;

export interface GatewaySecretsDeps {
  readonly timers: Timers;
  readonly log: Log;
}

export class GatewaySecrets {
  readonly #directory: string;
  readonly #challenges: string;
  readonly #deps: GatewaySecretsDeps;
  /** Credentials accumulated until the last message of a batch. */
  #received: HostCredential[] = [];
  #removalTimer: Timer | undefined;

  constructor(stateDir: string, deps: GatewaySecretsDeps) {
    this.#directory = join(stateDir, GIVEN_CREDENTIALS);
    this.#challenges = join(stateDir, GIVEN_CHALLENGES);
    this.#deps = deps;
  }

  /**
   * Resolves when everything is on disk or the failure is logged. A failure does not block new
   * versions.
   */
  async receive({ credentials, challenges, isLast }: CredentialsMessage): Promise<void> {
    this.#received.push(...credentials);
    if (this.#received.length > CREDENTIALS_MAX) throw new Error("credentials without end");
    if (!isLast) return;
    const given = this.#received;
    this.#received = [];
    for (const one of given)
      await this.#store(one).catch((cause: unknown) =>
        this.#deps.log.error(
          "cannot store a credential; its gateway continues with the previous one",
          {
            name: one.name,
            cause: String(cause),
            hint: "check that the state directory has free space and belongs to the agent's user",
          },
        ),
      );
    await this.#storeChallenges(challenges).catch((cause: unknown) =>
      this.#deps.log.error(
        "cannot store ACME challenge responses; certificate issuance will fail",
        {
          cause: String(cause),
        },
      ),
    );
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

  async #store(credential: HostCredential): Promise<void> {
    const { name } = credential;
    let isChanged = false;
    for (const part of ["pair", "authorities"] as const) {
      const path = join(this.#directory, name, FILES[part]);
      const text = credential[part];
      const before = await readIfExists(path, FILE_BYTES_MAX).catch(() => "");
      if (text === before) continue;
      isChanged = true;
      if (text === undefined) await removeDurably(path);
      else await writeDurably(path, text);
    }
    if (isChanged) this.#deps.log.info("stored a credential from the config server", { name });
  }

  async #storeChallenges(challenges: readonly AcmeChallenge[]): Promise<void> {
    const before = await namesIn(this.#challenges);
    for (const { token, keyAuthorization } of challenges)
      if (!before.includes(token))
        await writeDurably(join(this.#challenges, token), keyAuthorization);
    const tokens = challenges.map(({ token }) => token);
    for (const token of before.filter((one) => !tokens.includes(one)))
      await removeDurably(join(this.#challenges, token));
  }

  async #removeOthers(needed: ReadonlySet<string>): Promise<void> {
    for (const name of await namesIn(this.#directory)) {
      if (needed.has(name)) continue;
      await rm(join(this.#directory, name), { recursive: true, force: true });
      this.#deps.log.info("removed an unused credential", { name });
    }
  }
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
    const { name, pair, authorities } = isMapping(one) ? one : {};
    if (typeof name !== "string" || !CREDENTIAL_NAME.test(name))
      return err("a credential without a name");
    if (!isPart(pair) || !isPart(authorities)) return err("a credential is not text");
    parsed.push({ name, pair, authorities });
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
