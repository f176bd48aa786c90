// Schema of networking.istio.io WorkloadGroup, a template for hosts that all run the same single
// app.
// https://istio.io/latest/docs/reference/config/networking/workload-group/
import * as z from "zod";
import { readinessProbe } from "#agent/api/schema/probe.ts";
import { across, dnsLabel, fields, labels } from "#agent/api/schema/schema-parts.ts";
import { checkUnixPorts, workloadEntryFields } from "./service-entry.ts";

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
  })
    .check(across(checkUnixPorts))
    .describe("Template for the members."),
  probe: readinessProbe
    .optional()
    .describe(
      "Readiness probe. A member receives traffic only while its app is ready. Default: always ready.",
    ),
});

export const workloadGroupSchema = {
  spec: workloadGroupSpec,
  description:
    "Declares a group of machines that run one app. Each host that is granted the group's service account (`meshctl host token create --host HOST --service-account NAMESPACE/ACCOUNT`) is a member. Its programs form the workload, as with a Workload that has `process: {others: true}`. ServiceEntries select the members by their labels. A host is not a member if a Workload on it has that account. A host that qualifies for several groups joins the oldest.",
  example: "workload-group.yaml",
};
