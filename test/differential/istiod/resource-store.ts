// Replaces Istio's resources in a cluster. The API server and istiod's webhook validate each one in
// a dry run. The store then writes it to etcd, because the API server would overwrite its age.
import { timestampAt } from "#test/differential/documents.ts";
import { until } from "#test/differential/envoy.ts";
import type { Json } from "#test/differential/envoy-config.ts";
import type { ApiServer, KubeObject } from "#test/support/istio/api-server.ts";
import type { Istiod } from "#test/support/istio/istiod.ts";
import type { PushLog } from "./push-log.ts";

export class ResourceStore {
  readonly #api: ApiServer;
  readonly #istiod: Istiod;
  readonly #log: PushLog;
  readonly #namespaces = new Set<string>();
  /** By etcd's key. */
  readonly #stored = new Map<string, KubeObject>();
  /** The key of each kind's last marker. */
  readonly #markers = new Map<string, string>();
  #markerCount = 0;

  constructor(api: ApiServer, istiod: Istiod, log: PushLog) {
    this.#istiod = istiod;
    this.#api = api;
    this.#log = log;
  }

  /** Resolves when istiod has read every change. Throws, and changes nothing, if a document is invalid. */
  async replace(documents: readonly Json[], validates: boolean): Promise<void> {
    const wanted = new Map<string, KubeObject>();
    for (const document of documents) {
      const metadata = {
        namespace: "default",
        creationTimestamp: timestampAt(0),
        ...document["metadata"],
      };
      const object = { ...document, metadata } as KubeObject;
      if (!this.#namespaces.has(metadata.namespace))
        await this.#api.createNamespace(metadata.namespace);
      this.#namespaces.add(metadata.namespace);
      wanted.set(await this.#keyOf(object), object);
    }
    const changed = [...wanted].filter(
      ([key, object]) => !Bun.deepEquals(object, this.#stored.get(key)),
    );
    if (validates) await Promise.all(changed.map(([, object]) => this.#validate(object)));
    // istiod assumes that a resource's age is constant, so another age needs a deletion first.
    const removed = [...this.#stored].filter(
      ([key, { metadata }]) =>
        metadata["creationTimestamp"] !== wanted.get(key)?.metadata["creationTimestamp"],
    );
    await Promise.all(removed.map(([key]) => this.#write(key, undefined)));
    for (const [key] of removed) this.#stored.delete(key);
    await this.#untilRead(removed.filter(([key]) => wanted.has(key)));
    await Promise.all(changed.map(([key, object]) => this.#write(key, object)));
    for (const [key, object] of changed) this.#stored.set(key, object);
    await this.#untilRead([...removed, ...changed]);
  }

  async #validate(object: KubeObject): Promise<void> {
    const collection = (await this.#api.pathOf(object)).replace(/\/[^/]+$/, "");
    const metadata = { ...object.metadata, name: `new-${object.metadata.name}` };
    await this.#api.request("POST", `${collection}?dryRun=All&fieldValidation=Strict`, {
      ...object,
      metadata,
    });
  }

  /** A watch is ordered within one kind. So a marker of each kind, which affects no proxy, follows the changes. */
  async #untilRead(changes: readonly (readonly [string, KubeObject])[]): Promise<void> {
    const kinds = new Map(changes.map(([, { kind, apiVersion }]) => [kind, apiVersion]));
    const mark = async ([kind, apiVersion]: [string, string]): Promise<void> => {
      const name = `marker-${this.#markerCount++}.test`;
      const metadata = { name, namespace: "markers" };
      const marker = { apiVersion, kind, metadata, spec: markerSpec(kind, name) };
      const previous = this.#markers.get(kind);
      const key = await this.#keyOf(marker);
      this.#markers.set(kind, key);
      if (previous !== undefined) await this.#write(previous, undefined);
      await this.#write(key, marker);
      if (kind === "WorkloadEntry") return this.#untilSelected(apiVersion, name);
      for (const reason of kind === "ServiceEntry" ? ["service", "endpoint"] : ["config"])
        await this.#log.untilTriggered(name, reason);
    };
    await Promise.all([...kinds].map(mark));
  }

  /** istiod reports a WorkloadEntry only as an endpoint of a service. */
  async #untilSelected(apiVersion: string, name: string): Promise<void> {
    const metadata = { name: "selecting", namespace: "markers" };
    const { endpoints: _, ...service } = markerSpec("ServiceEntry", "selecting.test");
    const spec = { ...service, workloadSelector: { labels: { is: "marker" } } };
    const entry = { apiVersion, kind: "ServiceEntry", metadata, spec };
    await this.#write(await this.#keyOf(entry), entry);
    await until(`istiod has the endpoint ${name}`, async () =>
      (await (await this.#istiod.fetch("/debug/endpointShardz")).text()).includes(name),
    );
  }

  async #keyOf(object: KubeObject): Promise<string> {
    const path = await this.#api.pathOf(object);
    return path.replace(/^\/apis\/(.+)\/.+\/namespaces\/(.+)\/(.+)\//, "/registry/$1/$3/$2/");
  }

  async #write(key: string, object: KubeObject | undefined): Promise<void> {
    const value = object && Buffer.from(JSON.stringify(object)).toString("base64");
    const response = await fetch(`${this.#api.etcdUrl}/v3/kv/${object ? "put" : "deleterange"}`, {
      method: "POST",
      body: JSON.stringify({ key: btoa(key), value }),
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`etcd rejected ${key}: ${text}`);
  }
}

function markerSpec(kind: string, host: string): Json {
  const hidden = { hosts: [host], exportTo: ["."] };
  const specs: Json = {
    VirtualService: hidden,
    DestinationRule: { host, exportTo: ["."] },
    ServiceEntry: {
      ...hidden,
      resolution: "STATIC",
      ports: [{ number: 1, name: "tcp" }],
      endpoints: [{ address: "127.0.0.1" }],
    },
    WorkloadEntry: { address: "127.0.0.1", labels: { is: "marker", host } },
    TrafficExtension: { lua: { inlineCode: "--" } },
  };
  return specs[kind] ?? {};
}
