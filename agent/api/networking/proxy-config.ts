// Schema of networking.istio.io ProxyConfig, which sets the number of data threads for a workload's
// traffic.
// https://istio.io/latest/docs/reference/config/networking/proxy-config/
import * as z from "zod";
import { atLeast, fields } from "#agent/api/schema/schema-parts.ts";
import { selector } from "#agent/api/security/security.ts";

export const proxyConfigSpec = fields({
  selector,
  concurrency: atLeast(0)
    .optional()
    .describe(
      "Threads for the workload's traffic. 0 (default) means one per core. An agent serves all workloads of its host, so it runs at most the sum of their threads, and at most one per core. It adds threads when the running ones are busy. Takes effect at the agent's next start. `--workers` overrides it.",
    ),
  environmentVariables: z
    .record(z.string(), z.string())
    .optional()
    .describe("Ignored with a warning: one agent serves all workloads of a host."),
  image: fields({ imageType: z.string().optional().describe("Ignored.") })
    .optional()
    .describe("Ignored with a warning: agents run from the host's executable, not from an image."),
});
export type ProxyConfigSpec = z.infer<typeof proxyConfigSpec>;

export const proxyConfigSchema = {
  spec: proxyConfigSpec,
  description:
    "Sets the number of threads that carry the traffic of workloads. The ProxyConfig that selects a workload applies, then its namespace's, then that of the root namespace `istio-system`.",
  example: "proxy-config.yaml",
};
