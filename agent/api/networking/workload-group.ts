// networking.istio.io WorkloadGroup: what all hosts have in common that run one app and nothing else.
// https://istio.io/latest/docs/reference/config/networking/workload-group/
import * as z from "zod";
import { readinessProbe } from "../schema/probe.ts";
import { dnsLabel, fields, labels } from "../schema/schema-parts.ts";
import { workloadEntryFields } from "./service-entry.ts";

export const workloadGroupSpec = fields({
  metadata: fields({
    labels: labels
      .optional()
      .describe("Labels of the members. They go before those of `template`."),
    annotations: z.record(z.string(), z.string()).optional().describe("For people."),
  })
    .optional()
    .describe("What the members are called."),
  template: fields({
    ...workloadEntryFields,
    address: workloadEntryFields.address
      .optional()
      .describe("Not used, as in Istio: each member has the address of its host."),
    labels: labels.optional().describe("Labels of the members."),
    serviceAccount: dnsLabel
      .optional()
      .describe("Who the members are. Hosts that may hold it are members. Default `default`."),
    ports: workloadEntryFields.ports.describe(
      "Where the app listens: the name of a ServiceEntry's port to the port here. Default: the entry's `targetPort`.",
    ),
  }).describe("What the members are."),
  probe: readinessProbe
    .optional()
    .describe("Members get calls while their app is ready. Default: always."),
});
export type WorkloadGroupSpec = z.infer<typeof workloadGroupSpec>;
