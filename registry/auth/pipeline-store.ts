// Computes changes to pipelines' bindings and sessions, inside the store's transaction. They are
// sealed secrets, as users' sessions are, so all servers share them.
import { claimsText, PIPELINE_PREFIX, type Pipeline } from "#agent/api/operator/pipelines.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import type { SecretCipher } from "#registry/keys/secret-cipher.ts";
import { AUDIT_PREFIX } from "#registry/store/audit-classes.ts";
import type { AccessChange, SealedSecret } from "#registry/store/store.ts";
import type { Actor } from "./operator-access.ts";
import type { VerifiedToken } from "./pipeline-tokens.ts";
import { LOGIN_PREFIX, type SessionStore } from "./session-store.ts";

const BINDING = `${LOGIN_PREFIX}pipeline/`;
/** Followed by `UNTIL_MS/SHA256`. It outlives its session, so a logout does not free the token. */
const USED_TOKEN = `${LOGIN_PREFIX}used/`;
export const PIPELINES_MAX = 200;
/** A further login ends the pipeline's oldest session. */
export const SESSIONS_PER_PIPELINE_MAX = 50;
export const USED_TOKENS_MAX = 5_000;

export const pipelineKeyOf = (name: string): string => BINDING + name;

export const sealPipeline = (cipher: SecretCipher, pipeline: Pipeline): SealedSecret => {
  const name = pipelineKeyOf(pipeline.name);
  return { name, sealed: cipher.seal(name, JSON.stringify(pipeline)) };
};

export const pipelinesIn = (cipher: SecretCipher, secrets: readonly SealedSecret[]): Pipeline[] =>
  secrets
    .filter(({ name }) => name.startsWith(BINDING))
    .flatMap(({ name, sealed }) => JSON.parse(cipher.open(name, sealed) ?? "[]") as Pipeline);

export const pipelineText = ({ issuer, audience, claims, roles }: Pipeline): string =>
  `${roles.join(", ")} for ${claimsText(claims)} of ${issuer}, audience ${audience}`;

interface PipelineState {
  readonly cipher: SecretCipher;
  readonly userSessions: SessionStore;
  readonly secrets: readonly SealedSecret[];
}

/** Sets a binding, or removes it if `wanted` is undefined. Both end its sessions. */
export function changePipeline(
  { cipher, userSessions, secrets }: PipelineState,
  name: string,
  wanted: Pipeline | undefined,
  actor: Actor,
): Result<AccessChange, "unchanged" | "too_many"> {
  const all = pipelinesIn(cipher, secrets);
  const before = all.find((one) => one.name === name);
  if (JSON.stringify(before) === JSON.stringify(wanted)) return err("unchanged");
  if (before === undefined && all.length >= PIPELINES_MAX) return err("too_many");
  const ended = userSessions
    .sessionsIn(secrets)
    .filter((one) => one.name === PIPELINE_PREFIX + name);
  return ok({
    ...actor,
    putSecrets: wanted ? [sealPipeline(cipher, wanted)] : [],
    removeSecrets: [...ended.map(({ key }) => key), ...(wanted ? [] : [pipelineKeyOf(name)])],
    actions: [wanted ? `set pipeline ${name}: ${pipelineText(wanted)}` : `remove pipeline ${name}`],
  });
}

interface Login {
  /** The binding that `verified` matched. */
  readonly pipeline: Pipeline;
  readonly verified: VerifiedToken;
  readonly sessionToken: string;
  /** The client's address. */
  readonly from: string;
  readonly atMs: number;
}

/** Spends the CI system's token, and creates the session. */
export function logInPipeline(
  { cipher, userSessions, secrets }: PipelineState,
  { pipeline, verified, sessionToken, from, atMs }: Login,
): Result<AccessChange, "login_over" | "token_used" | "too_many_sessions"> {
  const now = pipelinesIn(cipher, secrets).find(({ name }) => name === pipeline.name);
  if (JSON.stringify(now) !== JSON.stringify(pipeline)) return err("login_over");
  const used = secrets.map(({ name }) => name).filter((name) => name.startsWith(USED_TOKEN));
  const usedKey = `${USED_TOKEN}${verified.untilMs}/${verified.sha256}`;
  if (used.includes(usedKey)) return err("token_used");
  const expired = used.filter((key) => Number.parseInt(key.slice(USED_TOKEN.length), 10) < atMs);
  if (used.length - expired.length >= USED_TOKENS_MAX) return err("too_many_sessions");
  const { roles, issuer, sessionSeconds } = pipeline;
  const name = PIPELINE_PREFIX + pipeline.name;
  const sessions = userSessions.sessionsIn(secrets);
  const surplus = sessions
    .filter((one) => one.name === name)
    .slice(0, 1 - SESSIONS_PER_PIPELINE_MAX);
  const ended = sessions.filter((one) => one.expiresAtMs <= atMs || surplus.includes(one));
  // Without subjects, nothing that names a person or a group can match a pipeline's claims.
  const session = { name, subjects: [], pipelineRoles: roles, isPage: false, createdAtMs: atMs };
  return ok({
    putSecrets: [
      userSessions.sealSession(sessionToken, {
        ...session,
        expiresAtMs: atMs + sessionSeconds * 1000,
      }),
      { name: usedKey, sealed: cipher.seal(usedKey, "") },
    ],
    removeSecrets: [...expired, ...ended.map(({ key }) => key)],
    user: name,
    actions: [
      `${AUDIT_PREFIX.logIn}from ${from} by a token of ${issuer} (${roles.join(", ")}): ${verified.run}`,
    ],
    atMs,
  });
}
