// Schema of Istio's EnvoyFilter. The mesh runs no Envoy, so only plug-ins are accepted
// (envoy-patches.ts). cli/import/envoy/ translates the other patches.
import * as z from "zod";
import { across, fields, labels, nonEmptyList } from "#agent/api/schema/schema-parts.ts";
import { checkSelectorOrTargets, targetRefs } from "#agent/api/schema/target-refs.ts";
import { IMPORT_ADVICE, readPatches } from "./envoy-patches.ts";
import { priority } from "./traffic-extension.ts";

const envoyFilterSpec = fields({
  workloadSelector: fields({
    labels: labels.optional().describe("The workload must have all of these labels."),
  })
    .optional()
    .describe(
      "Workloads in this namespace that the resource applies to. In the root namespace, it selects in all namespaces. Default: all.",
    ),
  targetRefs,
  priority: priority.describe(
    "Patches apply in ascending priority, then those of the root namespace, then the older resource. Default 0.",
  ),
  configPatches: nonEmptyList(z.record(z.string(), z.unknown()))
    .max(64)
    .describe(
      "Patches in Istio's form. HTTP_FILTER and EXTENSION_CONFIG patches may add a Lua, Wasm or ext_proc filter. A route patch may [override an ext_proc filter](envoyfilters.md#settings-for-some-routes). A CLUSTER patch may add a name for a service that these filters call.",
    ),
}).check(
  across((spec, report) => {
    checkSelectorOrTargets({ ...spec, selector: spec.workloadSelector }, report);
    const { others, findings } = readPatches(spec.configPatches);
    for (const i of others)
      report(`adds no Lua, Wasm or ext_proc filter: ${IMPORT_ADVICE}`, "configPatches", i);
    for (const { severity, reason, path } of findings)
      if (severity === "error") report(reason, ...path);
  }),
);
export type EnvoyFilterSpec = z.infer<typeof envoyFilterSpec>;

export const envoyFilterSchema = {
  spec: envoyFilterSpec,
  description:
    "Runs the Lua, Wasm and ext_proc filters of an existing Istio mesh as plug-ins. Any other patch is rejected: [translate it](../tasks/from-envoyfilters.md) into other resources. Only admins may write it. Write a TrafficExtension for a new plug-in.",
  example: "envoy-filter.yaml",
};
