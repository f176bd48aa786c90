// `targetRefs` of policies: the Services or Gateways that they are for.
// https://istio.io/latest/docs/reference/config/type/workload-selector/#PolicyTargetReference
import * as z from "zod";
import { GATEWAY_API_GROUP } from "./route-refs.ts";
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
        "Service: one that Workloads declare. ServiceEntry: one with a workloadSelector. Gateway: one of the Gateway API, for the clients of its listeners. GatewayClass: all Gateways of that class, for a policy in the root namespace.",
      ),
    group: z
      .string()
      .optional()
      .describe(
        "Empty for a Service, the default; `networking.istio.io` for a ServiceEntry, `gateway.networking.k8s.io` for a Gateway or GatewayClass.",
      ),
    name: nonEmpty.describe("Its name, in the policy's own namespace. A GatewayClass has none."),
  },
  { notYet: { namespace: "a policy is for targets of its own namespace" } },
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
    "What it holds for, instead of a selector: calls to these Services, and clients of these Gateways. Callers without an agent do not say which Service they call, so it holds for all that they send to the same port of the app. Default: all.",
  );

interface PolicyTargeting {
  readonly selector?: unknown;
  readonly targetRefs?: unknown;
}
export function checkSelectorOrTargets(
  { selector, targetRefs: targets }: PolicyTargeting,
  report: Report,
): void {
  if (selector !== undefined && targets !== undefined)
    report("cannot stand beside selector: the targets say which workloads are meant", "targetRefs");
}
export type TargetRef = z.infer<typeof targetRef>;
