// Checks that no changed byte of valid evidence makes the server admit another machine, or fail.

import { expect } from "bun:test";
import fc from "fast-check";
import type { Evidence } from "#agent/api/messages/attestation.ts";
import type { JoinRule } from "#agent/api/operator/join-rules.ts";
import { systemClock } from "#agent/os/sys/clock.ts";
import { type EvidenceContext, EvidenceVerifier } from "#registry/hosts/attestation/verifier.ts";
import { propertyRuns } from "#test/support/base/full-tier.ts";

type Change = (bytes: Buffer) => Buffer;

const changes = fc
  .tuple(fc.constantFrom("flip", "cut", "insert"), fc.nat(), fc.integer({ min: 1, max: 255 }))
  .map(([kind, position, value]) => ({ kind, position, value }));

/**
 * `mutate` applies a change to one of the evidence's binary parts, which `choice` selects. Some bytes
 * are not signed, so a mutant may pass, but only as the same machine, and only for its own binding.
 */
export async function expectMutantsRejected(
  rule: JoinRule,
  valid: Evidence,
  context: Omit<EvidenceContext, "nowMs" | "stsUrl">,
  mutate: (change: Change, choice: number) => Evidence,
): Promise<void> {
  const verifier = new EvidenceVerifier(systemClock());
  const admit = (evidence: Evidence, binding = context.binding) =>
    verifier.admit(evidence, [rule], { ...context, binding, nowMs: Date.now(), stsUrl: "" });
  const original = await admit(valid);
  expect(original).toMatchObject({ ok: true });
  expect((await admit(valid, `${context.binding}0`)).ok).toBe(false);
  const property = fc.asyncProperty(
    changes,
    fc.nat(),
    async ({ kind, position, value }, choice) => {
      const mutant = mutate((bytes) => {
        const at = position % bytes.length;
        if (kind === "cut") return bytes.subarray(0, at);
        const byte = kind === "flip" ? (bytes[at] ?? 0) ^ value : value;
        const rest = bytes.subarray(kind === "flip" ? at + 1 : at);
        return Buffer.concat([bytes.subarray(0, at), Buffer.of(byte), rest]);
      }, choice);
      const verdict = await admit(mutant);
      if (verdict.ok) expect<unknown>(verdict).toEqual(original);
      else
        expect(verdict.error).toEqual({
          code: "invalid_evidence",
          message: expect.stringMatching(/^[ -~]+$/),
        });
      expect((await admit(mutant, `${context.binding}0`)).ok).toBe(false);
    },
  );
  await fc.assert(property, propertyRuns(300));
}

export const inBase64 = (text: string, change: Change, form: "base64" | "base64url" = "base64") =>
  change(Buffer.from(text, form)).toString(form);
