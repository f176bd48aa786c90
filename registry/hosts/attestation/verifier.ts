// Finds the one join rule that admits a machine's evidence. Loaded at the first use, with the
// libraries of all methods.

import type { Evidence } from "#agent/api/messages/attestation.ts";
import {
  type JoinRule,
  type MachineSelector,
  unmatchedClaim,
} from "#agent/api/operator/join-rules.ts";
import type { Clock } from "#agent/base/clock.ts";
import { messageOf } from "#agent/base/errors.ts";
import { err, ok, type Result } from "#agent/base/result.ts";
import { PipelineTokens, printable } from "#registry/auth/pipeline-tokens.ts";
import { type Attested, type EvidenceFailure, type Expectation, invalid } from "./attested.ts";
import { verifyAwsCall } from "./aws-call.ts";
import { keySourceOf, verifyIdToken } from "./id-token.ts";
import { readSshAuthorities, verifySsh } from "./ssh-certificate.ts";
import { makeCredential, type TpmChallenge, verifyTpm } from "./tpm-credential.ts";
import { type Authorities, readAuthorities, verifyX509 } from "./x509-certificate.ts";

/** It goes into the ticket, the machine's row and the audit log. */
const DESCRIPTION_CHARS_MAX = 600;

export interface EvidenceContext extends Expectation {
  readonly stsUrl: string;
  readonly tpm?: TpmChallenge | undefined;
}

export interface Admission {
  readonly rule: JoinRule;
  readonly machine: string;
  /** The method and the claims, in printable ASCII. */
  readonly evidence: string;
}

export interface AdmissionFailure {
  readonly code: EvidenceFailure["code"] | "no_rule" | "several_rules";
  /** It has the evidence's own values, and never a rule's. */
  readonly message: string;
}

type Verdict = Result<Attested, EvidenceFailure>;

export class EvidenceVerifier {
  readonly makeCredential = makeCredential;
  readonly #tokens: PipelineTokens;
  readonly #authorities = new WeakMap<MachineSelector, Authorities>();

  constructor(clock: Clock) {
    this.#tokens = new PipelineTokens(clock);
  }

  /** Why no evidence could ever be verified for this selector. It fetches an issuer's keys. */
  async problemOf(selector: MachineSelector): Promise<string | undefined> {
    const { method, ca } = selector;
    if (method === "oidc" || method === "gcp" || method === "aws-web-identity") {
      const keys = await this.#tokens.keys(keySourceOf(selector, method), 0);
      return keys.ok ? undefined : keys.error.message;
    }
    try {
      if (ca !== undefined) (method === "ssh" ? readSshAuthorities : readAuthorities)(ca);
      return undefined;
    } catch (cause) {
      return `the CA file is unusable: ${printable(messageOf(cause))}`;
    }
  }

  /** Rules that trust the same source share one verification, and so one call to STS. */
  async admit(
    evidence: Evidence,
    rules: readonly JoinRule[],
    context: EvidenceContext,
  ): Promise<Result<Admission, AdmissionFailure>> {
    const verdicts = new Map<string, Verdict>();
    const admitted: Admission[] = [];
    const failures: AdmissionFailure[] = [];
    for (const rule of rules.filter(({ method }) => method === evidence.method)) {
      const source = [rule.issuer, rule.machineClaim, rule.accountClaim, rule.ca].join(" ");
      const verdict = verdicts.get(source) ?? (await this.#verify(evidence, rule, context));
      verdicts.set(source, verdict);
      const admission = verdict.ok ? matchRule(verdict.value, rule) : verdict;
      if (admission.ok) admitted.push(admission.value);
      else failures.push(admission.error);
    }
    const [first, second] = admitted;
    if (second !== undefined) {
      const names = admitted.map(({ rule }) => rule.name).join(", ");
      return err({ code: "several_rules", message: `the rules ${names} all admit this machine` });
    }
    if (first !== undefined) return ok(first);
    const withCode = (wanted: string) => failures.find(({ code }) => code === wanted);
    const none = { code: "no_rule", message: `no such rule for ${evidence.method}` } as const;
    return err(withCode("provider_failed") ?? withCode("no_rule") ?? failures[0] ?? none);
  }

  async #verify(evidence: Evidence, rule: JoinRule, context: EvidenceContext): Promise<Verdict> {
    const authorities = () =>
      this.#authorities.getOrInsertComputed(rule, ({ ca = "" }) => readAuthorities(ca));
    try {
      switch (evidence.method) {
        case "aws":
          return await verifyAwsCall(evidence, context, context.stsUrl);
        case "x509":
          return await verifyX509(evidence, authorities(), context);
        case "ssh":
          return verifySsh(evidence, readSshAuthorities(rule.ca ?? ""), context);
        case "tpm": {
          const vendors = rule.ca === undefined ? undefined : authorities();
          return await verifyTpm(evidence, vendors, context, context.tpm);
        }
        default:
          return await verifyIdToken(evidence.token, rule, context, this.#tokens);
      }
    } catch (cause) {
      return invalid(`the evidence is malformed: ${printable(messageOf(cause))}`);
    }
  }
}

function matchRule(found: Attested, rule: JoinRule): Result<Admission, AdmissionFailure> {
  const claims = [...new Set([...found.shown, ...Object.keys(rule.claims)])].flatMap((name) => {
    const values = found.valuesOf(name);
    return values.length === 0 ? [] : `${name}=${printable(values.join())}`;
  });
  const evidence = [rule.method, ...claims].join(" ").slice(0, DESCRIPTION_CHARS_MAX);
  return unmatchedClaim(rule.claims, found.valuesOf) === undefined
    ? ok({ rule, machine: found.machine, evidence })
    : err({ code: "no_rule", message: `no rule admits the evidence ${evidence}` });
}
