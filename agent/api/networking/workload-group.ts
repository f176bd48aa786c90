// Schema of networking.istio.io WorkloadGroup, a template for hosts that all run the same single
// app.
// https://istio.io/latest/docs/reference/config/networking/workload-group/
import * as z from "zod";
import { readinessProbe } from "../schema/probe.ts";
import { dnsLabel, fields, labels } from "../schema/schema-parts.ts";
import { workloadEntryFields } from "./service-entry.ts";

export const workloadGroupSpec = fields({
  metadata: fields({
    labels: labels
      .optional()
      .describe("Labels of the members. They take precedence over those of `template`."),
    annotations: z.record(z.string(), z.string()).optional().describe("Informational only."),
  })
    .optional()
    .describe("Metadata of the members."),
  template: fields({
    ...workloadEntryFields,
    address: workloadEntryFields.address
      .optional()
      .describe("Not used, as in Istio: each member has the address of its host."),
    labels: labels.optional().describe("Labels of the members."),
    serviceAccount: dnsLabel
      .optional()
      .describe(
        "Identity of the members. Every host that is granted this account is a member. Default `default`.",
      ),
    ports: workloadEntryFields.ports.describe(
      "Maps a ServiceEntry's port names to the app's ports. Default: the entry's `targetPort`.",
    ),
  }).describe("Template for the members."),
  probe: readinessProbe
    .optional()
    .describe(
      "Readiness probe. A member receives traffic only while its app is ready. Default: always ready.",
    ),
});
export type WorkloadGroupSpec = z.infer<typeof workloadGroupSpec>;

export const workloadGroupSchema = {
  spec: workloadGroupSpec,
  description:
    "Machines that run one app. Each host that may hold the group's service account (`meshctl token create --host HOST --service-account NAMESPACE/ACCOUNT`) is a member: its programs are the workload, as with a Workload of `process: {others: true}`. ServiceEntries pick the members by their labels. A host on which a Workload has that account is none, and one that could be in several groups is in the oldest.",
  example: "workload-group.yaml",
};
