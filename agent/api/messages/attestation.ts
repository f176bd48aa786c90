// Schemas of the requests of a join without a token (agent/api/session/attestation.ts). Unknown
// fields are dropped, because the host may be newer.

import * as z from "zod";
import { joinBody } from "./host-requests.ts";
import type { Parsed } from "./parsed.ts";

/** A leaf and four intermediates. */
const CHAIN_LENGTH_MAX = 5;

const base64 = (charsMax: number) => z.base64().min(1).max(charsMax);
const sealed = base64(8_192);
const pem = z.string().max(16_384);
const header = z.string().regex(/^[\x20-\x7e]{1,8192}$/);

export const challengeBody = z.object({
  tpm: z
    .object({
      /** SubjectPublicKeyInfo. */
      endorsementKey: base64(512),
      /** The name of an object in the same TPM, with SHA-256. */
      objectName: z.string().regex(/^000b[0-9a-f]{64}$/),
    })
    .optional(),
});
export type ChallengeRequest = Parsed<typeof challengeBody>;

const evidence = z.discriminatedUnion("method", [
  z.object({ method: z.enum(["oidc", "gcp", "aws-web-identity"]), token: z.string().max(16_384) }),
  z.object({ method: z.literal("aws"), authorization: header, date: header, sessionToken: header }),
  z.object({
    method: z.literal("x509"),
    /** The leaf first. */
    chain: z.array(pem).min(1).max(CHAIN_LENGTH_MAX),
    signature: base64(2_048),
  }),
  z.object({ method: z.literal("ssh"), certificate: base64(16_384), signature: base64(8_192) }),
  z.object({
    method: z.literal("tpm"),
    /** HMAC-SHA256 of the binding under the activated secret, which never leaves the host. */
    mac: base64(44),
    certificate: pem.optional(),
  }),
]);
export type Evidence = Parsed<typeof evidence>;

export const evidenceBody = z.object({
  challenge: sealed,
  caSha256: z.string().max(64),
  /** The host's new key, as HostRecord.joinKey. */
  publicKey: base64(256),
  evidence,
  /** Absent: the one rule that matches. */
  rule: z.string().max(63).optional(),
  /** Signatures of the binding by each key with which this machine may have joined before. */
  keySignatures: z.array(base64(128)).max(2),
});
export type EvidenceRequest = Parsed<typeof evidenceBody>;

export const ticketBody = joinBody.omit({ secret: true }).extend({ ticket: sealed });
export type TicketRequest = Parsed<typeof ticketBody>;
