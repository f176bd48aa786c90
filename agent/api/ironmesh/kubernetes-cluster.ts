// Schema of ironmesh.dev/v1 KubernetesCluster. The API server's address and token are not part of
// it, because every host and every reader receives the resource (docs/design/sources.md).

import * as z from "zod";
import {
  cidr,
  dnsLabel,
  fields,
  list,
  nonEmpty,
  nonEmptyList,
} from "#agent/api/schema/schema-parts.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";

const namespace = dnsLabel.refine(
  (name) => name !== SYSTEM_NAMESPACE,
  "is the namespace of hosts and config servers: remove it",
);

const discovery = fields({
  namespaces: nonEmptyList(dnsLabel)
    .max(64)
    .describe("The namespaces whose Services the servers read."),
  cidrs: nonEmptyList(cidr)
    .max(64)
    .describe(
      "The address ranges of the cluster's pods and Services. The servers leave out all other addresses that the cluster lists.",
    ),
  labelSelector: nonEmpty
    .optional()
    .describe("Reads only Services with these labels, in kubectl's syntax. Default: all."),
  meshNamespace: namespace
    .optional()
    .describe(
      "The mesh namespace of all these services. Pods keep their identities. Default: each Service's own namespace.",
    ),
});

export const kubernetesClusterSpec = fields({
  trustedNamespaces: list(namespace)
    .max(1_024)
    .optional()
    .describe(
      "Agents accept identities of these namespaces from any CA under the mesh's root, such as istiod's. Removing one resets its open connections. Default: none.",
    ),
  istioNamespace: dnsLabel.optional().describe("The namespace of istiod. Default: istio-system."),
  discovery: discovery
    .optional()
    .describe(
      "Makes the cluster's Services mesh services. It needs the token that `meshctl cluster connect` stores. Default: none.",
    ),
  export: fields({
    namespaces: nonEmptyList(namespace)
      .max(64)
      .describe(
        "The mesh namespaces to export from. The cluster needs namespaces of the same names.",
      ),
    addressRange: z
      .cidrv4("must be an IPv4 range such as `241.1.0.0/16`")
      .endsWith(".0.0/16", "must be a /16 such as `241.1.0.0/16`")
      .optional()
      .describe(
        "An unused /16 for the services' virtual IPs in the cluster. A change breaks pods that have cached an address. Default: a range between 241.0.0.0 and 254.255.0.0 that is fixed for this mesh.",
      ),
  })
    .optional()
    .describe(
      "Writes a ServiceEntry into the cluster for each service with `export: true`. It needs the same token. Default: none.",
    ),
});
export type KubernetesClusterSpec = z.infer<typeof kubernetesClusterSpec>;

export const kubernetesClusterSchema = {
  spec: kubernetesClusterSpec,
  description:
    "Connects a Kubernetes cluster to the mesh. `meshctl cluster connect` writes it, in the namespace istio-system. With only `trustedNamespaces`, it needs no access to a cluster. See docs/tasks/istio.md.",
  example: "kubernetes-cluster.yaml",
};
