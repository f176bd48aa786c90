// The requests of an export to a Kubernetes API server. Each change of an object names the version
// that was read, so it fails with 409 instead of overwriting another's change.
import * as z from "zod";
import type { ClusterCredentials } from "#agent/api/operator/clusters.ts";
import { SYSTEM_NAMESPACE } from "#agent/api/schema/spiffe.ts";
import type { Timers } from "#agent/base/clock.ts";
import { kubernetesClient } from "#registry/sources/kubernetes/client.ts";
import { ClusterBudget } from "#registry/sources/kubernetes/cluster-budget.ts";
import { Collection } from "#registry/sources/kubernetes/collection.ts";
import type { Call } from "#registry/sources/platform-client.ts";
import { SourceFailure } from "#registry/sources/source.ts";
import type { PassthroughEntry } from "./passthrough-entries.ts";
import { type ServiceEntry, type StoredEntry, storedEntry } from "./service-entry.ts";

const TIMEOUT_MS = 10_000;
const RIGHTS = "the rights of `meshctl cluster connect --print-rbac`";
const LEASES = `/apis/coordination.k8s.io/v1/namespaces/${SYSTEM_NAMESPACE}/leases`;
const entriesIn = (namespace: string): string =>
  `/apis/networking.istio.io/v1/namespaces/${namespace}/serviceentries`;

const lease = z.object({
  metadata: z.object({
    name: z.string(),
    resourceVersion: z.string().optional(),
    annotations: z.record(z.string(), z.string()).optional(),
  }),
  spec: z.looseObject({ holderIdentity: z.string().optional() }),
});
export type Lease = z.infer<typeof lease>;

export const hasStatus = (cause: unknown, ...statuses: number[]): boolean =>
  cause instanceof SourceFailure && statuses.includes(cause.status);

export type WrittenEntry = ServiceEntry | PassthroughEntry;
export type ClusterApi = ReturnType<typeof clusterApi>;

/** Each method rejects with a SourceFailure. */
export function clusterApi(
  credentials: () => ClusterCredentials,
  deps: { readonly timers: Timers; readonly signal: AbortSignal },
) {
  const { timers, signal } = deps;
  const client = () => kubernetesClient(credentials(), RIGHTS, timers);
  const send = async (path: string, call: Omit<Call, "signal">): Promise<unknown> => {
    const options = { ...call, signal, silenceMs: () => TIMEOUT_MS };
    return (await client().json(new URL(path, credentials().address), options, z.unknown())).value;
  };
  return {
    async listEntries(namespace: string): Promise<readonly StoredEntry[]> {
      const url = new URL(entriesIn(namespace), credentials().address);
      const budget = new ClusterBudget();
      const entries = new Collection(
        { url, schema: storedEntry },
        { ...deps, client: client(), budget },
      );
      await entries.list();
      return entries.objects;
    },
    /** An apply would take over an object that another client has just created. */
    createEntry: (namespace: string, body: WrittenEntry) =>
      send(`${entriesIn(namespace)}?fieldManager=ironmesh`, { body }),
    /** Server-side apply. It leaves the fields that only others set. */
    applyEntry: (namespace: string, entry: WrittenEntry, resourceVersion: string) =>
      send(`${entriesIn(namespace)}/${entry.metadata.name}?fieldManager=ironmesh&force=true`, {
        method: "PATCH",
        contentType: "application/apply-patch+yaml",
        body: { ...entry, metadata: { ...entry.metadata, resourceVersion } },
      }),
    deleteEntry: (namespace: string, { metadata: { name, resourceVersion } }: StoredEntry) =>
      send(`${entriesIn(namespace)}/${name}`, {
        method: "DELETE",
        body: { preconditions: { resourceVersion } },
      }),
    async readLease(name: string): Promise<Lease | undefined> {
      try {
        return lease.parse(await send(`${LEASES}/${name}`, {}));
      } catch (cause) {
        if (hasStatus(cause, 404)) return undefined;
        throw cause;
      }
    },
    writeLease: (body: Lease) =>
      body.metadata.resourceVersion === undefined
        ? send(LEASES, { body })
        : send(`${LEASES}/${body.metadata.name}`, { method: "PUT", body }),
  };
}
