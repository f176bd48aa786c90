// Compiles the ListenerPolicies of a workload into a list, the most specific first.

import type { ListenerPolicySpec } from "#agent/api/ironmesh/listener-policy.ts";
import { milliseconds } from "#agent/api/schema/duration.ts";
import { quantityBytes } from "#agent/api/schema/quantity.ts";
import type { Rule } from "#agent/policy/compile/inputs/rule.ts";
import type { ListenerPolicy, ListenerSettings } from "#agent/policy/listener-settings.ts";
import type { FilterInputs } from "./filter-inputs.ts";
import { selectPolicies } from "./selected-policies.ts";

export function compileListenerPolicies(inputs: FilterInputs): ListenerPolicy[] | undefined {
  const { workload, sources, mesh, problems } = inputs;
  // Any third namespace is a tenant of a shared gateway, whose connections all tenants pay for.
  const rankOf = ({ namespace, spec }: Rule<ListenerPolicySpec>): number =>
    (namespace === workload.namespace ? 0 : namespace === mesh.rootNamespace ? 8 : 16) +
    (spec.serverNames === undefined ? 4 : 0) +
    (spec.ports === undefined ? 2 : 0) +
    ((spec.selector ?? spec.targetRefs) === undefined ? 1 : 0);
  const sorted = sources.ListenerPolicy.toSorted((a, b) => rankOf(a) - rankOf(b));
  const policies = selectPolicies(sorted, inputs).map(
    ({ name, title, scope, spec }): ListenerPolicy => {
      for (const { port, others } of scope.clients ?? [])
        if (others.length > 0)
          problems.warn(
            title,
            "spec.targetRefs",
            `applies on port ${port} only to connections with SNI, because another Gateway shares that port`,
          );
      return {
        name,
        scope,
        listeners: spec.listeners ?? ["GATEWAY", "INBOUND"],
        ports: spec.ports,
        serverNames: spec.serverNames?.map((name) => name.toLowerCase()),
        settings: compileSettings(spec),
      };
    },
  );
  return policies.length === 0 ? undefined : policies;
}

function compileSettings(spec: ListenerPolicySpec): ListenerSettings {
  const settings: Record<keyof ListenerSettings, unknown> = {
    idleTimeoutMs: milliseconds(spec.idleTimeout, undefined),
    connectionMsMax: milliseconds(spec.maxConnectionDuration, undefined),
    requestsMax: spec.maxRequestsPerConnection,
    streamsMax: spec.maxConcurrentStreams,
    headBytesMax: quantityBytes(spec.maxRequestHeadersSize),
    headerTimeoutMs: milliseconds(spec.requestHeadersTimeout, undefined),
    bodyMsMax: milliseconds(spec.requestBodyTimeout, undefined),
    streamIdleTimeoutMs: milliseconds(spec.streamIdleTimeout, undefined),
    tcpIdleTimeoutMs: milliseconds(spec.tcpIdleTimeout, undefined),
    takesGrpcWeb: spec.grpcWeb,
  };
  return Object.fromEntries(Object.entries(settings).filter(([, value]) => value !== undefined));
}
