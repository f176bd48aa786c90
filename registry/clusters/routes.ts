// The routes of `meshctl cluster`. The resource itself takes the usual write path.
import { type Context, Hono } from "hono";
import * as z from "zod";
import { kubernetesClusterSpec } from "#agent/api/ironmesh/kubernetes-cluster.ts";
import type { ClusterCredentials, ClusterView } from "#agent/api/operator/clusters.ts";
import { dnsLabel } from "#agent/api/schema/schema-parts.ts";
import { ok } from "#agent/base/result.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import type { ServerCore } from "#registry/core/core.ts";
import { refuse } from "#registry/http/errors.ts";
import { reply } from "#registry/http/reply.ts";
import type { OperatorEnv } from "#registry/http/require-operator.ts";
import { jsonBody } from "#registry/http/validation.ts";
import { isServerUrl } from "#registry/sources/sources-file.ts";
import type { ClusterController } from "./cluster-controller.ts";
import type { ClusterMonitor } from "./cluster-monitor.ts";
import { readClusters, type StoredCluster, secretOfCluster } from "./stored-clusters.ts";

interface RoutesDeps extends ServerCore {
  readonly monitor: ClusterMonitor;
  readonly controller: ClusterController;
}

/** Without `address`, the stored one stays, and by default its CA. */
const credentialsUpdate = z.strictObject({
  address: z
    .string()
    .max(255)
    .refine((text) => text.startsWith("https:") && isServerUrl(text), "must be https://HOST:PORT")
    .optional(),
  ca: z
    .string()
    .max(32_768)
    .includes("-----BEGIN CERTIFICATE-----", "must be a PEM certificate")
    .optional(),
  token: z.string().regex(/^[\x21-\x7e]{1,16384}$/, "must be one line of printable ASCII"),
});
/** Each part defaults to the stored one. */
const checkRequest = z.strictObject({
  spec: kubernetesClusterSpec.optional(),
  credentials: credentialsUpdate.optional(),
});

export function clusterRoutes(deps: RoutesDeps) {
  const list = async () => readClusters(await deps.state(), deps.cipher);
  const find = async (name: string) => (await list()).find((cluster) => cluster.name === name);
  return new Hono<OperatorEnv>()
    .get("/v1/clusters", async (c) => reply(c, { clusters: (await list()).map(viewOf) }))
    .post("/v1/clusters/:name/check", jsonBody(checkRequest), async (c) => {
      const name = c.req.param("name");
      const stored = await find(name);
      const { spec = stored?.spec, credentials: update } = c.req.valid("json");
      if (spec === undefined) return refuseUnknown(c);
      const credentials = update ? withUpdate(stored, update) : stored?.credentials;
      if (update && credentials === undefined) return refuseWithoutAddress(c);
      deps.monitor.refresh();
      return reply(c, { findings: await deps.monitor.check({ name, spec, credentials }, "full") });
    })
    .put("/v1/clusters/:name/credentials", jsonBody(credentialsUpdate), async (c) => {
      const name = c.req.param("name");
      if (!dnsLabel.safeParse(name).success) return refuseUnknown(c);
      const stored = await find(name);
      const credentials = withUpdate(stored, c.req.valid("json"));
      if (credentials === undefined) return refuseWithoutAddress(c);
      const isChanged = !isSameJson(credentials, stored?.credentials);
      if (isChanged) await storeCredentials(name, credentials, c.get("operator"), deps);
      await deps.controller.reconcile();
      return reply(c, { isChanged });
    })
    .delete("/v1/clusters/:name/credentials", async (c) => {
      const name = c.req.param("name");
      const isChanged = (await find(name))?.credentials !== undefined;
      await deps.controller.reconcile();
      if (isChanged) await storeCredentials(name, undefined, c.get("operator"), deps);
      return reply(c, { isChanged });
    });
}

const viewOf = ({ name, spec, credentials }: StoredCluster): ClusterView => ({
  name,
  spec,
  address: credentials?.address,
});

const refuseUnknown = (c: Context) =>
  refuse(c, 404, "not_found", "no cluster has this name", { hint: "see `meshctl cluster list`" });

const refuseWithoutAddress = (c: Context) =>
  refuse(c, 404, "not_found", "the cluster has no stored address", {
    hint: "add --api-server or --kubeconfig",
  });

function withUpdate(
  stored: StoredCluster | undefined,
  { address, ca, token }: z.infer<typeof credentialsUpdate>,
): ClusterCredentials | undefined {
  const base = address === undefined ? stored?.credentials : { address, ca };
  return base && { address: base.address, ca: ca ?? base.ca, token };
}

function storeCredentials(
  cluster: string,
  credentials: ClusterCredentials | undefined,
  user: string,
  { cipher, changeAccess, clock }: RoutesDeps,
) {
  const name = secretOfCluster(cluster);
  const change = credentials
    ? {
        putSecrets: [{ name, sealed: cipher.seal(name, JSON.stringify(credentials)) }],
        actions: [
          `store the token of cluster ${cluster} for ${new URL(credentials.address).origin}`,
        ],
      }
    : { removeSecrets: [name], actions: [`delete the token of cluster ${cluster}`] };
  return changeAccess(() => ok({ ...change, user, atMs: clock.wallMs() }));
}
