// The requests of a join by a rule, one by one, so that a test can change or repeat each.

import { createPublicKey } from "node:crypto";
import type { Evidence } from "#agent/api/messages/attestation.ts";
import { hostIdentity } from "#agent/api/schema/spiffe.ts";
import {
  bindingOf,
  CHALLENGE_PATH,
  type ChallengeResponse,
  EVIDENCE_PATH,
  type EvidenceResponse,
  TICKET_PATH,
} from "#agent/api/session/attestation.ts";
import { sha256Hex } from "#agent/io/sha256.ts";
import { createCsr } from "#agent/pki/x509.ts";
import { apiRequest } from "#test/support/server/config-server-client.ts";
import { type GroupServer, TRUST_DOMAIN } from "#test/support/server/group-server.ts";

export async function newKey() {
  const { keyPem } = await createCsr(hostIdentity(TRUST_DOMAIN, "any"));
  const spki = createPublicKey(keyPem).export({ type: "spki", format: "der" });
  return { keyPem, publicKey: spki.toString("base64") };
}

export const newChallenge = async ({ registry }: GroupServer): Promise<string> =>
  (await apiRequest<ChallengeResponse>(registry, "POST", CHALLENGE_PATH, {})).body.challenge;

/** The body of the second request, and the key that it is bound to. */
export async function evidenceRequest(
  server: GroupServer,
  evidenceFor: (binding: string) => Promise<Evidence>,
  caSha256 = server.registry.caSha256,
) {
  const { keyPem, publicKey } = await newKey();
  const bound = { challenge: await newChallenge(server), publicKey, caSha256 };
  const evidence = await evidenceFor(bindingOf(bound, sha256Hex));
  return { keyPem, body: { ...bound, evidence, keySignatures: [] } };
}

/** `outcome` is `ok` or the error's code. */
export async function sendEvidence({ registry }: GroupServer, request: object) {
  const { status, body } = await apiRequest<EvidenceResponse>(
    registry,
    "POST",
    EVIDENCE_PATH,
    request,
  );
  return { outcome: status === 200 ? "ok" : body.error.code, ticket: body.ticket };
}

/** Resolves with `ok` or the error's code. */
export async function sendTicket(
  server: GroupServer,
  ticket: string,
  host: string,
  keyPem: string,
) {
  const { csrPem: csr } = await createCsr(hostIdentity(TRUST_DOMAIN, host), keyPem);
  const request = { ticket, host, csr, wallMs: Date.now() };
  const { status, body } = await apiRequest(server.registry, "POST", TICKET_PATH, request);
  return status === 200 ? "ok" : body.error.code;
}
