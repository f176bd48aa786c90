// Property tests: for any policies and any field that an agent lacks, the fail-closed forms deny
// every call that the policies deny. The expected result is known, because this version enforces
// the field and the simulated agent lacks it.
import { expect, test } from "bun:test";
import fc from "fast-check";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { propertyRuns, sampleSize } from "#test/support/base/full-tier.ts";
import {
  admitted,
  documentsOf,
  hostOf,
  inPlaintext,
  limitsOf,
  routed,
} from "#test/support/policy/guarded-host.ts";
import { failClosedForm } from "./closed-form.ts";
import { Capabilities } from "./document-reader.ts";
import { ENFORCED } from "./enforced-fields.ts";

/**
 * Capabilities that no agent lacks. An unknown action denies only its matches, unlike ALLOW, and a
 * rule without a host is meaningless.
 */
const ALWAYS_KNOWN = ["AuthorizationPolicy.action=ALLOW", "DestinationRule.host"];
const anAgentWithoutOneOf = (...kinds: string[]) =>
  fc
    .constantFrom(
      ...ENFORCED.filter((word) => kinds.some((kind) => word.startsWith(`${kind}.`))).filter(
        (word) => !ALWAYS_KNOWN.includes(word),
      ),
    )
    .map((lacking) => ({
      lacking,
      vocabulary: new Capabilities(ENFORCED.filter((word) => word !== lacking)),
    }));

/** Capabilities that the fail-closed forms themselves use. Every agent has them. */
const OF_CLOSED_FORMS = [
  "AuthorizationPolicy.action=DENY",
  "AuthorizationPolicy.rules.from.source.notPrincipals",
  "PeerAuthentication.mtls.mode=STRICT",
  "PeerAuthentication.portLevelMtls.mode=STRICT",
  ...["name", "requests", "per", "burst"].map((name) => `RateLimit.limits.${name}`),
  "VirtualService.http.match.method",
  "DestinationRule.trafficPolicy.tls.mode=ISTIO_MUTUAL",
  "DestinationRule.subsets.trafficPolicy.tls.mode=ISTIO_MUTUAL",
];

interface Agent {
  readonly lacking: string;
  readonly vocabulary: Capabilities;
}
const closed = (documents: readonly ResourceDocument[], { lacking, vocabulary }: Agent) => {
  const forms = documents.map((document) => failClosedForm(document, vocabulary));
  if (!OF_CLOSED_FORMS.includes(lacking))
    for (const { document } of forms)
      expect(document && failClosedForm(document, vocabulary).unknown).toEqual(document && []);
  return {
    host: hostOf(forms.flatMap(({ document }) => document ?? [])),
    isPartly: forms.some(({ unknown }) => unknown.length > 0),
  };
};
const beyond = (found: readonly string[], truth: readonly string[]): string[] =>
  found.filter((one) => !truth.includes(one));

test("fail-closed forms use only capabilities that every agent has", () => {
  expect(ENFORCED).toEqual(expect.arrayContaining(OF_CLOSED_FORMS));
});

test("an agent that lacks a field allows no call that the policies deny", () => {
  const kinds = ["AuthorizationPolicy", "PeerAuthentication"] as const;
  let [admissions, refusals] = [0, 0];
  fc.assert(
    fc.property(documentsOf(...kinds), anAgentWithoutOneOf(...kinds), (documents, agent) => {
      const { host, isPartly } = closed(documents, agent);
      const truth = admitted(hostOf(documents));
      const found = admitted(host);
      expect(beyond(found, truth)).toEqual([]);
      if (!isPartly) return;
      admissions += found.length;
      refusals += truth.length - found.length;
    }),
    propertyRuns(1_000),
  );
  // The test would be vacuous if fail-closed forms denied all calls, or no additional ones.
  expect(Math.min(admissions, refusals)).toBeGreaterThan(sampleSize(50));
});

test("an agent that lacks a RateLimit field counts the same requests and allows no more", () => {
  fc.assert(
    fc.property(documentsOf("RateLimit"), anAgentWithoutOneOf("RateLimit"), (documents, agent) => {
      const found = limitsOf(closed(documents, agent).host);
      for (const limit of limitsOf(hostOf(documents))) {
        const closer = found.filter(
          ({ name, counted, perMs, burst, apart }) =>
            name === limit.name &&
            beyond(limit.counted, counted).length === 0 &&
            beyond(apart, limit.apart).length === 0 &&
            perMs <= limit.perMs &&
            burst <= limit.burst,
        );
        expect(closer).not.toEqual([]);
      }
    }),
    propertyRuns(500),
  );
});

test("an agent that lacks a DestinationRule field uses plaintext only where the rules do", () => {
  const kind = "DestinationRule";
  fc.assert(
    fc.property(documentsOf(kind), anAgentWithoutOneOf(kind), (documents, agent) => {
      const truth = inPlaintext(hostOf(documents));
      expect(beyond(inPlaintext(closed(documents, agent).host), truth)).toEqual([]);
    }),
    propertyRuns(500),
  );
});

test("an agent that lacks a match clause forwards no extra request and keeps all direct responses", () => {
  const match = "VirtualService.http.match";
  fc.assert(
    fc.property(documentsOf("VirtualService"), anAgentWithoutOneOf(match), (documents, agent) => {
      const alone = documents.slice(0, 1);
      const truth = routed(hostOf(alone));
      const found = routed(closed(alone, agent).host);
      expect(beyond(found.forwarded, truth.forwarded)).toEqual([]);
      expect(beyond(truth.answered, found.answered)).toEqual([]);
    }),
    propertyRuns(500),
  );
});
