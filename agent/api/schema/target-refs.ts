// Schema of a policy's `targetRefs`: the Services or Gateways that it applies to.
// https://istio.io/latest/docs/reference/config/type/workload-selector/#PolicyTargetReference

import * as z from "zod";
import { isKindWith } from "#agent/api/kinds.ts";
import { GATEWAY_API_GROUP } from "./constants.ts";
import { across, fields, nonEmpty, nonEmptyList, type Report } from "./schema-parts.ts";

const GROUPS = {
  Service: ["", "core"],
  ServiceEntry: ["networking.istio.io"],
  Gateway: [GATEWAY_API_GROUP],
  GatewayClass: [GATEWAY_API_GROUP],
};

const targetRef = fields(
  {
    kind: z
      .enum(["Service", "ServiceEntry", "Gateway", "GatewayClass"])
      .describe(
        "Service: a service that Workloads declare. ServiceEntry: an entry with a workloadSelector. Gateway: a Gateway API Gateway, meaning the hosts that its routes serve. GatewayClass: all Gateways of that class, for a policy in the root namespace.",
      ),
    group: z
      .string()
      .optional()
      .describe(
        "Empty for a Service, the default; `networking.istio.io` for a ServiceEntry, `gateway.networking.k8s.io` for a Gateway or GatewayClass.",
      ),
    name: nonEmpty.describe(
      "Name of the target, in the policy's namespace. A GatewayClass has no namespace.",
    ),
  },
  { notYet: { namespace: "a policy can target only resources in its own namespace" } },
).check(
  across(({ kind, group = "" }, report) => {
    if (GROUPS[kind].includes(group)) return;
    const isIstios = kind === "Gateway" && group === "networking.istio.io";
    const advice = isIstios
      ? ": for a Gateway of Istio, write the labels of its Workload as selector"
      : "";
    report(`must be \`${GROUPS[kind][0]}\` for a ${kind}${advice}`, "group");
  }),
);

export const targetRefs = nonEmptyList(targetRef)
  .optional()
  .describe(
    "Alternative to a selector: applies the policy to calls to these Services and to clients of these Gateways. It covers all traffic to a Service's app ports, also under another name. `targetRef` stands for a list of one. Default: all.",
  );

type Path = readonly PropertyKey[];

/**
 * Turns Istio's older `targetRef` into `targetRefs`, so that no later code can overlook it.
 * `writtenPath` maps a path in the result back to the document. A spec with both stays invalid.
 */
export function withTargetList({
  kind = "",
  spec,
}: {
  readonly kind?: string | undefined;
  readonly spec?: unknown;
}): { readonly spec: unknown; writtenPath(path: Path): Path } {
  const takesOne =
    isKindWith(kind, "hasTargetRef", true) && typeof spec === "object" && spec !== null;
  if (!takesOne || !("targetRef" in spec) || "targetRefs" in spec)
    return { spec, writtenPath: (path) => path };
  const { targetRef: only, ...others } = spec;
  return {
    spec: { ...others, targetRefs: [only] },
    writtenPath: (path) =>
      path[1] === "targetRefs" ? ["spec", "targetRef", ...path.slice(3)] : path,
  };
}

interface PolicyTargeting {
  readonly selector?: unknown;
  readonly targetRefs?: unknown;
}
export function checkSelectorOrTargets(
  { selector, targetRefs: targets }: PolicyTargeting,
  report: Report,
): void {
  if (selector !== undefined && targets !== undefined)
    report(
      "must not be set together with selector: the targets already select the workloads",
      "targetRefs",
    );
}
export type TargetRef = z.infer<typeof targetRef>;
