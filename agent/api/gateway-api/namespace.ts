// Schema of Kubernetes' Namespace, whose labels the selectors of Gateway API Gateways match.
// https://kubernetes.io/docs/reference/kubernetes-api/cluster-resources/namespace-v1/
import * as z from "zod";
import { fields, list } from "#agent/api/schema/schema-parts.ts";

export const namespaceSchema = {
  spec: fields({
    finalizers: list(z.literal("kubernetes"))
      .optional()
      .describe("Informational only. Kubernetes adds it to every Namespace."),
  }),
  description:
    "Gives a namespace the labels in `metadata.labels`, by which a Gateway selects routes and ListenerSets. Only admins may write it. It needs no `spec`. A namespace works without this resource, and deleting it removes only the labels. `metadata.namespace` is always its own name.",
  example: "namespaces.yaml",
};
