// The three unauthenticated routes of a join by a rule (agent/api/session/attestation.ts).
// Challenges and tickets are sealed with the mesh's key, so they need no state until the join's
// transaction spends them, and each request may go to another server.

import { randomUUID } from "node:crypto";
import { type Context, Hono } from "hono";
import { challengeBody, evidenceBody, ticketBody } from "#agent/api/messages/attestation.ts";
import {
  bindingOf,
  CHALLENGE_PATH,
  type ChallengeResponse,
  EVIDENCE_PATH,
  type EvidenceResponse,
  type StsEndpoint,
  TICKET_PATH,
} from "#agent/api/session/attestation.ts";
import { type Budget, KeyedRateLimiter } from "#agent/base/keyed-rate-limiter.ts";
import { networkOf } from "#agent/base/net/ip-text.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { sha256OfAnchor } from "#agent/io/trust-anchor.ts";
import { isSignedByKey } from "#agent/pki/signature.ts";
import { type AgentRoutesDeps, admitHost } from "#registry/hosts/agent-routes.ts";
import { refuse, tooSoon } from "#registry/http/errors.ts";
import type { Bindings } from "#registry/http/peer.ts";
import { bounded, readBody } from "#registry/http/validation.ts";
import { findMachine, type KnownMachine, machineRefusal } from "#registry/store/machines.ts";
import type { Attestation } from "#registry/store/store.ts";
import type { TpmChallenge } from "./tpm-credential.ts";
import type { Admission, EvidenceVerifier } from "./verifier.ts";

/** A ticket ends with its challenge. */
export const CHALLENGE_LIFETIME_MS = 300_000;
const BODY_BYTES_MAX = 65_536;
/**
 * Verifications per network, each of which may call STS. The burst fits a fleet behind one NAT
 * address. Only a completed join refunds it, because a member's users can repeat valid evidence.
 */
export const VERIFICATIONS: Budget = { burst: 300, refillMs: 1_000 };
/** Bounds the connections to STS, and the requests that wait for an issuer. */
const VERIFYING_MAX = 256;

const LIST_HINT = "an admin compares this with `meshctl host rule list`";
const AGAIN = { hint: "join again; if this repeats, compare the config servers' clocks" };
const FAILURES = {
  invalid_evidence: [403, LIST_HINT],
  no_rule: [403, LIST_HINT],
  several_rules: [409, "join with --rule NAME, or let an admin narrow the rules"],
  provider_failed: [424, "the config server must reach it"],
} as const;

export interface JoinRoutesDeps extends AgentRoutesDeps {
  readonly sts: StsEndpoint;
  verifier(): Promise<EvidenceVerifier>;
}

interface Sealed {
  challenge: {
    readonly id: string;
    readonly stsUrl: string;
    readonly tpm?: TpmChallenge | undefined;
  };
  ticket: { readonly tokenKey: string; readonly attestation: Attestation };
}
type Request = Context<{ Bindings: Bindings }>;

function seal<K extends keyof Sealed>(
  { cipher }: JoinRoutesDeps,
  kind: K,
  value: Sealed[K] & { readonly expiresAtMs: number },
): string {
  return cipher.seal(`join ${kind}`, JSON.stringify(value));
}

/** Undefined: it has expired, or is not this mesh's. */
function open<K extends keyof Sealed>({ cipher, clock }: JoinRoutesDeps, kind: K, text: string) {
  const json = cipher.open(`join ${kind}`, text);
  const value: (Sealed[K] & { expiresAtMs: number }) | undefined = json && JSON.parse(json);
  return value !== undefined && clock.wallMs() < value.expiresAtMs ? value : undefined;
}

export function attestedJoinRoutes(deps: JoinRoutesDeps) {
  const verifications = new KeyedRateLimiter(VERIFICATIONS, deps.clock);
  const limit = bounded(BODY_BYTES_MAX);
  let verifying = 0;
  const inTurn: Turn = async (c, verify) => {
    if (verifying >= VERIFYING_MAX) return tooSoon(c, 1_000, "too many hosts are joining");
    const { remoteAddress } = c.env;
    const waitMs = remoteAddress === undefined ? 0 : verifications.take(networkOf(remoteAddress));
    if (waitMs > 0) return tooSoon(c, waitMs, "too much evidence from this address");
    verifying++;
    return verify().finally(() => verifying--);
  };
  return new Hono<{ Bindings: Bindings }>()
    .post(CHALLENGE_PATH, limit, (c) => issueChallenge(c, deps))
    .post(EVIDENCE_PATH, limit, (c) => checkEvidence(c, deps, inTurn))
    .post(TICKET_PATH, limit, async (c) => {
      const body = await readBody(c, ticketBody);
      if (!body.ok) return body.error;
      const ticket = open(deps, "ticket", body.value.ticket);
      if (ticket === undefined)
        return refuse(c, 403, "challenge_expired", "the ticket is unknown or has expired", AGAIN);
      const response = await admitHost(c, deps, body.value, ticket.tokenKey, ticket.attestation);
      if (response.ok) verifications.refund(networkOf(c.env.remoteAddress ?? ""));
      return response;
    });
}

type Turn = (c: Request, verify: () => Promise<Response>) => Promise<Response>;

async function issueChallenge(c: Request, deps: JoinRoutesDeps): Promise<Response> {
  const { store, clock, sts } = deps;
  const body = await readBody(c, challengeBody);
  if (!body.ok) return body.error;
  const { tokens } = await store.access();
  const methods = new Set(tokens.flatMap(({ rule }) => rule?.method ?? []));
  const tpm = methods.has("tpm") ? body.value.tpm : undefined;
  const made = tpm && (await (await deps.verifier()).makeCredential(tpm));
  if (tpm !== undefined && made === undefined)
    return refuse(c, 403, "invalid_evidence", "the endorsement key is no RSA key of 2048 bits");
  const expiresAtMs = clock.wallMs() + CHALLENGE_LIFETIME_MS;
  const challenge = { id: randomUUID(), expiresAtMs, stsUrl: sts.url, tpm: made?.tpm };
  return c.json({
    challenge: seal(deps, "challenge", challenge),
    methods: [...methods],
    sts: methods.has("aws") ? sts : undefined,
    credential: made?.credential,
  } satisfies ChallengeResponse);
}

async function checkEvidence(c: Request, deps: JoinRoutesDeps, inTurn: Turn): Promise<Response> {
  const { store, clock, issuer, log } = deps;
  const body = await readBody(c, evidenceBody);
  if (!body.ok) return body.error;
  const { evidence, caSha256, publicKey, rule: wanted, keySignatures } = body.value;
  const challenge = open(deps, "challenge", body.value.challenge);
  if (challenge === undefined)
    return refuse(c, 403, "challenge_expired", "the challenge is unknown or has expired", AGAIN);
  if (!issuer.trustBundle.some((pem) => sha256OfAnchor(pem) === caSha256))
    return refuse(c, 403, "wrong_mesh", "the evidence is bound to another mesh's root", AGAIN);
  const deny = (status: 403 | 409 | 424, code: string, message: string, hint: string) => {
    log.warn("rejected a machine's evidence", { reason: message, address: c.env.remoteAddress });
    return refuse(c, status, code, message, { hint });
  };
  return inTurn(c, async () => {
    const { tokens } = await store.access();
    const rules = tokens.flatMap(({ rule }) => rule ?? []);
    const binding = bindingOf(body.value, sha256Hex);
    const admitted = await (await deps.verifier()).admit(
      evidence,
      rules.filter(({ name }) => name === (wanted ?? name)),
      { ...challenge, binding, nowMs: clock.wallMs() },
    );
    if (!admitted.ok) {
      const [status, hint] = FAILURES[admitted.error.code];
      return deny(status, admitted.error.code, admitted.error.message, hint);
    }
    const { machine, rule, evidence: description } = admitted.value;
    const token = tokens.find((one) => one.rule === rule);
    if (token === undefined) throw new Error("an admitting rule has no record");
    await deps.mesh.catchUp(); // The machine may just have joined at another server.
    const known = findMachine(machine, await store.state());
    const { joinKey } = known;
    const isProven = joinKey && keySignatures.some((one) => isSignedByKey(joinKey, binding, one));
    const provenKey = isProven ? joinKey : undefined;
    const refusal = machineRefusal(known, provenKey);
    if (refusal !== undefined) return deny(403, refusal, ...explain(admitted.value, known));
    const { id, expiresAtMs } = challenge;
    const attestation = {
      machine,
      evidence: description,
      publicKey,
      provenKey,
      ruleCreatedAtMs: token.createdAtMs,
      // A second lifetime covers the servers' clocks, and a join that waits for its transaction.
      challenge: { id, untilMs: expiresAtMs + CHALLENGE_LIFETIME_MS },
    };
    return c.json({
      ticket: seal(deps, "ticket", { tokenKey: token.secretSha256, attestation, expiresAtMs }),
      names: token.host,
      previous: known.host,
    } satisfies EvidenceResponse);
  });
}

function explain({ machine }: Admission, known: KnownMachine): [message: string, hint: string] {
  const reset = `an admin runs \`meshctl host machine reset ${machine}\``;
  if (known.isBlocked === true)
    return [`an admin has blocked the machine ${machine}`, `to admit it again, ${reset}`];
  const date = new Date(known.joinedAtMs ?? 0).toISOString();
  return [
    `the machine ${machine} joined as ${known.host} at ${date}, and this request lacks that join's key`,
    `if the machine was rebuilt, or that join was not yours, ${reset}. A clone needs a certificate or TPM of its own`,
  ];
}
