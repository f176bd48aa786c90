// Certificates of gateways as the config server gives them to this host: kept in the state directory, where data threads find them
// (agent/os/tls/tls-files.ts), also while the server is away.
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { isMapping } from "../../api/schema/document.ts";
import {
  CREDENTIAL_NAME,
  CREDENTIAL_PART_CHARS_MAX,
  CREDENTIALS_MAX,
  type GivenChallenge,
  type GivenCredential,
} from "../../api/session/credentials.ts";
import type { ServerMessage } from "../../api/session/session.ts";
import type { Timer, Timers } from "../../base/clock.ts";
import type { Log } from "../../base/log.ts";
import { CHALLENGE_TOKEN } from "../../base/net/acme-challenge.ts";
import { err, ok, type Result } from "../../base/result.ts";
import { namesIn, readIfThere, removeDurably, writeDurably } from "../../os/files/atomic-file.ts";

export type CredentialsMessage = Extract<ServerMessage, { type: "credentials" }>;

/** Below the state directory. Nobody else writes there. */
export const GIVEN_CREDENTIALS = "given-credentials";
/** The same for agent/os/tls/challenge-files.ts. */
export const GIVEN_CHALLENGES = "given-challenges";
/** Data threads may still serve a version that needs what the newest does not. */
export const LEFT_MS = 60_000;
/** UTF-8. */
const FILE_BYTES_MAX = 4 * CREDENTIAL_PART_CHARS_MAX;

/** Key and chain are one file, so that no thread ever finds those of different pairs. */
const FILES = { pair: "tls.pem", authorities: "ca.crt" } as const;

export interface GivenCredentialsDeps {
  readonly timers: Timers;
  readonly log: Log;
}

export class GivenCredentials {
  readonly #directory: string;
  readonly #challenges: string;
  readonly #deps: GivenCredentialsDeps;
  /** Of messages that are not the last. */
  #heard: GivenCredential[] = [];
  #leaving: Timer | undefined;

  constructor(stateDir: string, deps: GivenCredentialsDeps) {
    this.#directory = join(stateDir, GIVEN_CREDENTIALS);
    this.#challenges = join(stateDir, GIVEN_CHALLENGES);
    this.#deps = deps;
  }

  /** Resolves when all is on disk, or the log says why it is not: versions go on without it. */
  async hear({ credentials, challenges, isLast }: CredentialsMessage): Promise<void> {
    this.#heard.push(...credentials);
    if (this.#heard.length > CREDENTIALS_MAX) throw new Error("credentials without end");
    if (!isLast) return;
    const given = this.#heard;
    this.#heard = [];
    for (const one of given)
      await this.#keep(one).catch((cause: unknown) =>
        this.#deps.log.error("cannot store a credential: its gateway keeps the earlier one", {
          name: one.name,
          cause: String(cause),
          next: "does the state directory's file system have room, and does the directory belong to the agent?",
        }),
      );
    await this.#answer(challenges).catch((cause: unknown) =>
      this.#deps.log.error("cannot store answers for an authority: it will give no certificate", {
        cause: String(cause),
      }),
    );
    const names = new Set(given.map(({ name }) => name));
    this.#leaving?.cancel();
    this.#leaving = this.#deps.timers.after(LEFT_MS, () => {
      this.#removeOthers(names).catch((cause: unknown) =>
        this.#deps.log.warn("cannot remove credentials that this host does not need any more", {
          cause: String(cause),
        }),
      );
    });
  }

  /** A new session begins with all of them. */
  forgetParts(): void {
    this.#heard = [];
  }

  stop(): void {
    this.#leaving?.cancel();
  }

  async #keep(credential: GivenCredential): Promise<void> {
    const { name } = credential;
    let isChanged = false;
    for (const part of ["pair", "authorities"] as const) {
      const path = join(this.#directory, name, FILES[part]);
      const text = credential[part];
      const before = await readIfThere(path, FILE_BYTES_MAX).catch(() => "");
      if (text === before) continue;
      isChanged = true;
      if (text === undefined) await removeDurably(path);
      else await writeDurably(path, text);
    }
    if (isChanged) this.#deps.log.info("the config server gave a credential", { name });
  }

  async #answer(challenges: readonly GivenChallenge[]): Promise<void> {
    const before = await namesIn(this.#challenges);
    for (const { token, answer } of challenges)
      if (!before.includes(token)) await writeDurably(join(this.#challenges, token), answer);
    const tokens = challenges.map(({ token }) => token);
    for (const token of before.filter((one) => !tokens.includes(one)))
      await removeDurably(join(this.#challenges, token));
  }

  async #removeOthers(needed: ReadonlySet<string>): Promise<void> {
    for (const name of await namesIn(this.#directory)) {
      if (needed.has(name)) continue;
      await rm(join(this.#directory, name), { recursive: true, force: true });
      this.#deps.log.info("removed a credential that this host does not need any more", { name });
    }
  }
}

/** Names become paths here: only what cannot lead elsewhere. */
export function parseCredentials(message: {
  readonly [name: string]: unknown;
}): Result<CredentialsMessage, string> {
  const { credentials, challenges, isLast } = message;
  if (!Array.isArray(credentials) || credentials.length > CREDENTIALS_MAX)
    return err("too many credentials at once");
  const parsed: GivenCredential[] = [];
  for (const one of credentials) {
    const { name, pair, authorities } = isMapping(one) ? one : {};
    if (typeof name !== "string" || !CREDENTIAL_NAME.test(name))
      return err("a credential without a name");
    if (!isPart(pair) || !isPart(authorities)) return err("a credential that is no text");
    parsed.push({ name, pair, authorities });
  }
  if (
    !Array.isArray(challenges) ||
    challenges.length > CHALLENGES_MAX ||
    !challenges.every(isAnswer)
  )
    return err("challenges that are none");
  return ok({ type: "credentials", credentials: parsed, challenges, isLast: isLast === true });
}

/** A certificate has 100 names at most. */
const CHALLENGES_MAX = 1_000;
const ANSWER_CHARS_MAX = 1_024;

function isAnswer(value: unknown): value is GivenChallenge {
  const { token, answer } = isMapping(value) ? value : {};
  return (
    typeof token === "string" &&
    CHALLENGE_TOKEN.test(token) &&
    typeof answer === "string" &&
    answer.length <= ANSWER_CHARS_MAX
  );
}

const isPart = (value: unknown): value is string | undefined =>
  value === undefined ||
  (typeof value === "string" && value.length <= 2 * CREDENTIAL_PART_CHARS_MAX);
