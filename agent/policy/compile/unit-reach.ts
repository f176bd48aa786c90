// Dependency analysis for incremental compiles: which services a config unit can affect, identified
// by the first labels of their hosts. All names of a service share that label, so a name resolves
// the same way whether or not other labels are compiled. A result may be too wide but never too
// narrow. test/golden/parts.test.ts compares with full compiles.

import { isKindWith, type KindWith, kindOf } from "#agent/api/kinds.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { UnitBody } from "#agent/api/session/session.ts";
import { ipFamily } from "#agent/base/net/ip-text.ts";
import { textsIn, valuesAt } from "#agent/policy/json-search.ts";
import { labelOf } from "#agent/policy/lookup/snapshot-parts.ts";
import { type Labels, labelsMatch } from "#agent/policy/match/labels.ts";

export interface Reach {
  /**
   * When the unit must be compiled:
   * - `part`: only together with its labels.
   * - `core`: at every change, together with its labels.
   * - `wide`: like `core`, and a change to the unit affects every service.
   * - `whole`: the unit refers to every service, so none is packed while it exists.
   */
  readonly is: "part" | "core" | "wide" | "whole";
  readonly labels: readonly string[];
}

/**
 * The effect of the core's resources on other units. Without it, only `wide` and `whole` are
 * reliably distinguished from the rest.
 */
export interface ReachContext {
  readonly servesGateways: boolean;
  /** Selectors of ServiceEntries, which pick workloads from the endpoints of all services. */
  readonly selectors: readonly { readonly namespace: string; readonly labels: Labels }[];
}

export function reachOf(body: UnitBody, context?: ReachContext): Reach {
  switch (body.is) {
    case "service":
      return ofHosts([body.service.host]);
    case "endpoints": {
      const isPicked = context?.selectors.some(({ namespace, labels }) =>
        body.endpoints.some(
          (one) => one.namespace === namespace && labelsMatch(labels, one.labels),
        ),
      );
      return ofHosts([body.service], isPicked === true ? "core" : "part");
    }
    case "resource":
      return ofResource(body.resource, context);
    case "drain":
    case "released":
    case "tasks":
    case "step":
    case "fallback":
      return { is: "core", labels: [] };
    default:
      return { is: "wide", labels: [] };
  }
}

function ofResource(document: ResourceDocument, context?: ReachContext): Reach {
  const { spec } = document;
  const kind = kindOf(document);
  if (isKindWith(kind, "recompiles", "custom")) return ofCustomKind(kind, document, context);
  if (isKindWith(kind, "recompiles", "targets"))
    return {
      is: "core",
      labels: labelsIn(valuesAt(spec, ["targetRef", "targetRefs", "outbound"])),
    };
  return { is: isKindWith(kind, "recompiles", "named") ? "core" : "wide", labels: labelsIn(spec) };
}

function ofCustomKind(
  kind: KindWith<"recompiles", "custom">,
  { metadata, spec }: ResourceDocument,
  context?: ReachContext,
): Reach {
  if (isKindWith(kind, "appliesTo", "parentRefs")) return ofRoute(spec);
  const at = (name: string): unknown[] => valuesAt(spec, [name]);
  const ofRule = (hosts: unknown): Reach =>
    ofHosts(hosts, at("workloadSelector").length > 0 ? "wide" : "part");
  switch (kind) {
    case "VirtualService":
      return ofVirtualService(metadata.name, spec, context);
    case "DestinationRule":
      return ofRule(at("host"));
    case "ServiceEntry":
      // Routes and policies of the Gateway API name a ServiceEntry by the resource's name. An
      // endpoint may name another service.
      return ofRule([metadata.name, at("hosts"), textsIn(at("address")).filter(isName)]);
    case "Gateway":
    case "KubernetesGateway": {
      const passesAll = at("mode").includes("AUTO_PASSTHROUGH");
      const is = passesAll && context?.servesGateways !== false ? "whole" : "core";
      return { is, labels: labelsIn(spec) };
    }
    case "Sidecar": {
      // An explicit egress listener lists all its services.
      const modes = valuesAt(at("egress"), ["bind", "captureMode"]);
      const isCaptured = modes.every((one) => one === "DEFAULT" || one === "IPTABLES");
      return { is: isCaptured ? "wide" : "whole", labels: labelsIn(spec) };
    }
  }
}

const isName = (address: string): boolean => ipFamily(address) === 0;

function ofRoute(spec: unknown): Reach {
  const parents = valuesAt(spec, ["parentRefs"]).flat() as readonly { readonly kind?: unknown }[];
  const refs = valuesAt(spec, ["parentRefs", "backendRefs", "backendRef"]).flat();
  return parents.every((parent) => parent?.kind === "Service")
    ? ofHosts(refs.map((ref) => (ref as { readonly name?: unknown })?.name))
    : { is: "core", labels: labelsIn(spec) };
}

function ofVirtualService(name: string, spec: unknown, context?: ReachContext): Reach {
  const gateways = textsIn(valuesAt(spec, ["gateways"]));
  const hosts = textsIn(valuesAt(spec, ["hosts"]));
  const own = textsIn((spec as { readonly gateways?: unknown })?.gateways);
  const isForMesh = own.length === 0 || own.includes("mesh");
  // A wildcard host's routes could apply to any service, and would refer to clusters of another
  // part.
  if (isForMesh && hosts.some((host) => host.startsWith("*"))) return { is: "whole", labels: [] };
  const isServed = context?.servesGateways === true && gateways.some((one) => one !== "mesh");
  const delegates = valuesAt(valuesAt(spec, ["delegate"]), ["name"]);
  const named = [name, hosts.filter((host) => host !== "*"), valuesAt(spec, ["host"]), delegates];
  return ofHosts(named, isServed ? "core" : "part");
}

function ofHosts(hosts: unknown, is: Reach["is"] = "part"): Reach {
  const labels = labelsIn(hosts);
  return { is: labels.includes("*") ? "wide" : is, labels };
}

/** The first labels of all strings in the value, each read as a host or as `NAMESPACE/HOST`. */
const labelsIn = (value: unknown): string[] => [
  ...new Set(textsIn(value).map((text) => labelOf(text.toLowerCase().replace(/^.*\//s, "")))),
];
