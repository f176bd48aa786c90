// TrustDomains and policies for the tests of what operators see of partners.
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import type { PartnerService } from "#agent/api/security/federation.ts";

/** It has the namespace and account of an identity that the mesh may have too. */
export const PARTNER_WEB = "spiffe://acme/ns/default/sa/web";
export const IMPORTED = "billing.shop.acme.partner";

export const billingAt = (...addresses: readonly string[]): PartnerService => ({
  name: "billing",
  namespace: "shop",
  ports: [{ port: 80, name: "", protocol: "HTTP" }],
  endpoints: addresses.map((address, i) => ({
    workload: "billing",
    serviceAccount: "billing",
    host: `p--0123456789ab-00000${i}`,
    addresses: [{ address, port: 15008 }],
    weight: 1,
    labels: { app: "billing", version: "v1" },
    ports: [{ port: 80, targetPort: 8080 }],
  })),
});

const trustDomain = (name: string, spec: object) => ({
  apiVersion: "ironmesh.dev/v1",
  kind: "TrustDomain",
  metadata: { name, namespace: "istio-system" },
  spec,
});

/** Nothing may poll the default `server`. */
export const acme = (
  exports: readonly string[],
  {
    server = "https://acme.invalid",
    roots = [] as string[],
    imports = [billingAt("10.9.0.1")],
  } = {},
): ResourceDocument => ({
  ...trustDomain("acme", { servers: [server], trustDomain: "mesh.local", roots, exports }),
  status: {
    id: "0123456789ab",
    roots,
    rootsSinceMs: 0,
    imported: { position: [1, 1], trustedRoots: [], services: imports },
  },
});

/** A partner without agents. */
export const spire = (name: string, exports: readonly string[]): ResourceDocument =>
  trustDomain(name, { bundleEndpoint: { url: "https://spire.invalid/" }, exports });

/** An ALLOW policy with one rule for each source. */
export const allowing = (app: string, ...sources: readonly object[]): ResourceDocument => ({
  apiVersion: "security.istio.io/v1",
  kind: "AuthorizationPolicy",
  metadata: { name: app, namespace: "default" },
  spec: {
    selector: { matchLabels: { app } },
    rules: sources.map((source) => ({ from: [{ source }] })),
  },
});
