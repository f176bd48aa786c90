// networking.istio.io ProxyConfig: how many threads carry a workload's traffic.
// https://istio.io/latest/docs/reference/config/networking/proxy-config/
import * as z from "zod";
import { atLeast, fields } from "../schema/schema-parts.ts";
import { selector } from "../security/security.ts";

export const proxyConfigSpec = fields({
  selector,
  concurrency: atLeast(0)
    .optional()
    .describe(
      "Threads for the workload's traffic; 0, the default: one a core. An agent carries the traffic of all workloads of its host, so it has the sum of their threads at most, and never more than one a core; it starts them when those that serve are busy. Takes effect when the agent starts next; `--workers` overrules it.",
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
