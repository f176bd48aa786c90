// Compares the trust domain and the roots of a cluster's Istio with the mesh's. It reads only
// istiod's namespace, in which tenants cannot write.
import { X509Certificate } from "node:crypto";
import { parse } from "yaml";
import * as z from "zod";
import type { ClusterFinding } from "#agent/api/operator/clusters.ts";
import { isTrustDomain } from "#agent/api/schema/spiffe.ts";
import { rootOf } from "#agent/io/trust-anchor.ts";
import { type ClusterRequest, findingsOf } from "./findings.ts";

const GUIDE = "/usr/share/doc/ironmesh/docs/tasks/istio.md";
const ROOTS_CONFIG_MAP = "istio-ca-root-cert";
/** Each revision of istiod has one. */
const MESH_CONFIG_MAP = /^istio(-[a-z0-9-]{1,63})?$/;
/** It bounds the time of the parsers. */
const TEXT_CHARS_MAX = 131_072;
const REVISIONS_MAX = 16;
const CERTIFICATE = /-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----/g;

const text = z.string().max(TEXT_CHARS_MAX).optional();
const configMaps = z.object({
  items: z.array(
    z.object({
      metadata: z.object({ name: z.string() }),
      data: z.object({ mesh: text, "root-cert.pem": text }).default({}),
    }),
  ),
});
const meshConfig = z.object({ trustDomain: z.string().nullish() }).nullable();

/** `trustBundle` has both trust anchors during a rotation. */
export async function checkIstio(
  request: ClusterRequest,
  namespace: string,
  mesh: { readonly trustDomain: string; readonly trustBundle: readonly string[] },
): Promise<ClusterFinding[]> {
  const { items } = await request(`/api/v1/namespaces/${namespace}/configmaps`, configMaps);
  const revisions = items
    .filter(({ metadata, data }) => MESH_CONFIG_MAP.test(metadata.name) && data.mesh !== undefined)
    .slice(0, REVISIONS_MAX);
  if (revisions.length === 0)
    return [
      findingsOf("trust-domain").error(
        `namespace ${namespace} has no ConfigMap of istiod`,
        "name istiod's namespace with --istio-namespace, or connect a cluster without Istio with --no-istio",
      ),
    ];
  const roots = items.find(({ metadata }) => metadata.name === ROOTS_CONFIG_MAP)?.data;
  return [
    ...revisions.map(({ metadata, data }) =>
      compareTrustDomain(
        `ConfigMap ${namespace}/${metadata.name}`,
        data.mesh ?? "",
        mesh.trustDomain,
      ),
    ),
    compareRoots(
      `ConfigMap ${namespace}/${ROOTS_CONFIG_MAP}`,
      roots?.["root-cert.pem"] ?? "",
      mesh.trustBundle,
    ),
  ];
}

/** The source reads Istio's kinds wherever they exist, so it would lack their permissions. */
export async function checkNoIstio(request: ClusterRequest): Promise<ClusterFinding[]> {
  const { groups } = await request(
    "/apis",
    z.object({ groups: z.array(z.object({ name: z.string() })) }),
  );
  if (!groups.some(({ name }) => name === "security.istio.io")) return [];
  return [
    findingsOf("access").error(
      "the cluster has Istio, but the mesh trusts none of its pods",
      "connect without --no-istio; to reach only pods without a proxy, add --istio-namespace instead",
    ),
  ];
}

function compareTrustDomain(place: string, yaml: string, ours: string): ClusterFinding {
  const { ok, error } = findingsOf("trust-domain");
  const theirs = readTrustDomain(yaml);
  if (theirs === ours) return ok(`${place} has the mesh's trust domain, ${ours}`);
  if (theirs === undefined)
    return error(`${place} has no valid trust domain`, "correct its key `mesh`");
  return error(
    `${place} has the trust domain ${theirs}, but the mesh has ${ours}`,
    `set Istio's meshConfig.trustDomain to ${ours}, or install a new mesh with --trust-domain ${theirs}: see ${GUIDE}#use-one-trust-domain`,
  );
}

function readTrustDomain(yaml: string): string | undefined {
  try {
    const config = meshConfig.parse(parse(yaml, { uniqueKeys: false, logLevel: "error" }));
    const trustDomain = config?.trustDomain || "cluster.local";
    return isTrustDomain(trustDomain) ? trustDomain : undefined;
  } catch {
    return undefined;
  }
}

function compareRoots(place: string, pem: string, anchors: readonly string[]): ClusterFinding {
  const { ok, warning, error } = findingsOf("root");
  const theirs = readRoots(pem);
  const ours = readRoots(anchors.map(rootOf).join(""));
  if (theirs.size === 0) return error(`${place} has no valid root`, "check that istiod runs");
  if (ours.isDisjointFrom(theirs))
    return error(
      `${place} lacks the mesh's root, so pods and hosts reject each other`,
      `give both one root: see ${GUIDE}#use-one-root`,
    );
  if (!ours.isSubsetOf(theirs))
    return error(
      `${place} has only one of the two roots of the running rotation`,
      `add the other one to istiod's root-cert.pem: see ${GUIDE}#rotate-the-root`,
    );
  if (theirs.size === ours.size) return ok("the cluster has the mesh's root");
  return warning(
    `${place} has further roots, and hosts reject pods that istiod issues under those`,
    "check that istiod's ca-cert.pem is under the mesh's root, and remove unused roots",
  );
}

/** By subject and key, because istiod signs its own root again before it expires. Empty if one is malformed. */
function readRoots(pem: string): Set<string> {
  try {
    const roots = (pem.match(CERTIFICATE) ?? []).map((block) => new X509Certificate(block));
    return new Set(
      roots.map(
        ({ subject, publicKey }) =>
          `${subject} ${publicKey.export({ type: "spki", format: "pem" })}`,
      ),
    );
  } catch {
    return new Set();
  }
}
