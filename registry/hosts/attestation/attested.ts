// What the verifier of each join method receives and returns.

import { err } from "#agent/base/result.ts";
import { sha256Hex } from "#agent/io/sha256.ts";

export interface Expectation {
  /** See bindingOf(). */
  readonly binding: string;
  readonly nowMs: number;
}

/** A machine whose evidence is authentic. A rule's claims then decide whether it may join. */
export interface Attested {
  /** The same at each join of this machine. */
  readonly machine: string;
  /** The claims that identify the evidence in the audit log. */
  readonly shown: readonly string[];
  valuesOf(claim: string): readonly string[];
}

export interface EvidenceFailure {
  /** `provider_failed`: the issuer or STS gave no verdict. */
  readonly code: "invalid_evidence" | "provider_failed";
  readonly message: string;
}

export const invalid = (message: string) =>
  err<EvidenceFailure>({ code: "invalid_evidence", message });

export const attested = (
  machine: string,
  claims: { readonly [name: string]: readonly string[] },
): Attested => ({
  machine,
  shown: Object.keys(claims),
  valuesOf: (name) => (Object.hasOwn(claims, name) && claims[name]) || [],
});

/** For a machine that a key or a long text identifies. 128 bits of its hash. */
export const hashedId = (prefix: string, data: string | Uint8Array): string =>
  `${prefix}:${sha256Hex(data).slice(0, 32)}`;

/** Both methods of AWS give the same id, so an instance cannot join once with each. */
export const awsId = (account: string, instance: string): string => `aws:${account}:${instance}`;
