// Converts Istio and Gateway API Gateways to one form: their servers, and a predicate for the
// Workloads that may serve them.

import { type Kind, kindOf, kindsWith } from "#agent/api/kinds.ts";
import type { GatewayServerSpec } from "#agent/api/networking/gateway.ts";
import { ReferenceGrants } from "#agent/policy/compile/inputs/reference-grants.ts";
import { ProblemList } from "#agent/policy/compile/inputs/rule.ts";
import { sortSources } from "#agent/policy/compile/inputs/sources.ts";
import { serverOf } from "#agent/policy/compile/routes/listener-tls.ts";
import { listenersOf, servedGateways, serves } from "#agent/policy/compile/routes/listeners.ts";
import { gatewayClient } from "#agent/policy/compile/services/backend-tls.ts";
import type { Labels } from "#agent/policy/match/labels.ts";
import { labelsMatch } from "#agent/policy/match/labels.ts";
import type { MeshState } from "#registry/store/store.ts";

const INPUT_KINDS: readonly string[] = [
  ...kindsWith("appliesTo", "gateways"),
  "BackendTLSPolicy",
  "Workload",
] satisfies Kind[];

export interface NormalizedGateway {
  readonly title: string;
  readonly namespace: string;
  readonly servers: readonly GatewayServerSpec[];
  /** Names of credentials for TLS with backends. */
  readonly forBackends: {
    /** Client certificates that the gateway presents. */
    readonly certificates: readonly string[];
    /** CAs that the gateway trusts. */
    readonly authorities: readonly string[];
  };
  readonly isFor: (workload: Parameters<typeof serves>[0]) => boolean;
}

export function normalizedGateways(
  resources: readonly Pick<MeshState["resources"][number], "document">[],
): NormalizedGateway[] {
  const documents = resources.map(({ document }) => document);
  // Problems are ignored here: the operator was warned at apply time.
  const problems = new ProblemList();
  const sources = sortSources(
    documents.filter((one) => INPUT_KINDS.includes(kindOf(one))),
    problems,
  );
  const grants = new ReferenceGrants(sources.ReferenceGrant);
  const authorities = sources.BackendTLSPolicy.flatMap(
    ({ spec }) => spec.validation.caCertificateRefs ?? [],
  ).map(({ name }) => name);
  return [
    ...sources.Gateway.map(({ title, namespace, spec: { selector = {}, servers } }) => ({
      title,
      namespace,
      servers,
      forBackends: { certificates: [], authorities: [] },
      isFor: ({ labels }: { readonly labels: Labels }) => labelsMatch(selector, labels),
    })),
    ...servedGateways(sources, problems).map((gateway) => ({
      title: gateway.title,
      namespace: gateway.namespace,
      servers: listenersOf(gateway).flatMap((one) => serverOf(one, grants, problems) ?? []),
      forBackends: {
        certificates: [gatewayClient(gateway, grants, problems).certificate ?? []].flat(),
        authorities,
      },
      isFor: (workload: Parameters<typeof serves>[0]) => serves(workload, gateway),
    })),
  ];
}
