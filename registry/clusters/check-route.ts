// Lets the hosts' agents connect to a few pods. The config server's own route would prove nothing.
import { isIP } from "node:net";
import * as z from "zod";
import type { ClusterFinding } from "#agent/api/operator/clusters.ts";
import { formatList } from "#agent/base/format/list-format.ts";
import { addressBlocks } from "#agent/policy/match/address-block.ts";
import { type HostQueryDeps, queryHosts } from "#registry/push/host-queries.ts";
import { type ClusterRequest, findingsOf } from "./findings.ts";

const PODS_MAX = 3;
const HOSTS_MAX = 256;
const HBONE_PORT = 15_008;

const containerPort = z.object({ containerPort: z.int().min(1).max(65_535), protocol: z.string() });
const containers = z.array(z.object({ ports: z.array(containerPort).default([]) })).default([]);
const pod = z.object({
  metadata: z.object({ annotations: z.record(z.string(), z.string()).default({}) }),
  spec: z.object({ hostNetwork: z.boolean().optional(), containers, initContainers: containers }),
  status: z.object({
    podIP: z.string().default(""),
    conditions: z.array(z.object({ type: z.string(), status: z.string() })).default([]),
  }),
});
const podList = z.object({ items: z.array(pod) });

export async function checkRoute(
  request: ClusterRequest,
  { namespaces, cidrs }: Readonly<Record<"namespaces" | "cidrs", readonly string[]>>,
  hosts: readonly string[],
  deps: HostQueryDeps,
): Promise<ClusterFinding> {
  const { ok, warning, error } = findingsOf("route");
  const later = "run `meshctl cluster check` once there is one";
  const body = await findTargets(request, namespaces);
  if (body.length === 0)
    return warning("the route is not checked: no ready pod declares a TCP port", later);
  const blocks = addressBlocks(cidrs);
  const outside = body.find(({ address }) => !blocks.has(address));
  if (outside !== undefined)
    return error(
      `the pod address ${outside.address} is outside the cluster's CIDRs`,
      "if it is the cluster's, add its range with `meshctl cluster connect --cidr`",
    );
  const stride = Math.ceil(hosts.length / HOSTS_MAX);
  const requests = hosts.filter((_, i) => i % stride === 0).map((host) => ({ host, body }));
  const { replies } = await queryHosts(deps, "route", requests);
  const results = [...replies].flatMap(([host, reply]) =>
    reply.ok ? { host, code: reply.value } : [],
  );
  if (results.length === 0)
    return warning("the route is not checked: no connected host has replied", later);
  const failed = results
    .filter(({ code }) => code !== "connected")
    .map(({ host, code }) => `${host} (${code})`);
  if (failed.length === 0)
    return ok(`a pod is reachable from all checked hosts (${results.length} of ${hosts.length})`);
  const pods = body.map(({ address, port }) => `${address} port ${port}`).join(", ");
  return (failed.length === results.length ? error : warning)(
    `no pod is reachable from ${formatList(failed, 8)}; tried ${pods}`,
    "route the pods' addresses to the cluster's nodes, and admit the hosts in firewalls and NetworkPolicies",
  );
}

async function findTargets(request: ClusterRequest, namespaces: readonly string[]) {
  const targets = [];
  for (const namespace of namespaces) {
    const path = `/api/v1/namespaces/${namespace}/pods?limit=50&fieldSelector=status.phase%3DRunning`;
    targets.push(...(await request(path, podList)).items.flatMap(targetOf));
    if (targets.length >= PODS_MAX) break;
  }
  return targets.slice(0, PODS_MAX);
}

/** A pod in its node's network shows no route to the other pods. */
function targetOf({ metadata, spec, status }: z.infer<typeof pod>) {
  const isReady = status.conditions.some(
    ({ type, status }) => type === "Ready" && status === "True",
  );
  const declared = [...spec.containers, ...spec.initContainers].flatMap(({ ports }) => ports);
  const port =
    metadata.annotations["ambient.istio.io/redirection"] === "enabled"
      ? HBONE_PORT
      : declared.find(({ protocol }) => protocol === "TCP")?.containerPort;
  return isReady && port && !spec.hostNetwork && isIP(status.podIP)
    ? [{ address: status.podIP, port }]
    : [];
}
