// A real etcd and kube-apiserver with RBAC (test/peers/platforms), and an administrator's client.
// No kubelet or controller runs, so tests write statuses and EndpointSlices. Namespaces cannot be deleted.
import type { ChildProcess } from "node:child_process";
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { mkdtempSync, readFileSync, writeFileSync } from "node:fs";
import { parseAllDocuments } from "yaml";
import { freePort } from "#test/support/base/free-port.ts";
import { eventually } from "#test/support/hosts/hosts.ts";
import { type Machine, stopProcess, untilStarted } from "./machine.ts";

export interface KubeObject {
  readonly apiVersion: string;
  readonly kind: string;
  readonly metadata: {
    readonly name: string;
    readonly namespace?: string;
    readonly [field: string]: unknown;
  };
  readonly [field: string]: unknown;
}
/** YAML with any number of documents, or objects. The default namespace is `default`. */
export type Manifest = string | KubeObject | readonly KubeObject[];

interface ApiResource {
  readonly name: string;
  readonly kind: string;
  readonly namespaced: boolean;
}

export const SERVICE_RANGE = "10.96.0.0/16";
const PROGRAMS = `${process.env["IRONMESH_PLATFORMS"]}/bin`;
const UNUSED_APIS = ["batch", "resource.k8s.io", "storage.k8s.io", "flowcontrol.apiserver.k8s.io"];

export class ApiServer {
  readonly machine: Machine;
  readonly url: string;
  /** The bearer token of a member of `system:masters`. */
  readonly adminToken = randomUUID();
  /** The path of the administrator's kubeconfig. */
  readonly kubeconfig: string;
  readonly caFile: string;
  readonly #directory: string;
  readonly etcdUrl: string;
  /** By `apiVersion` and kind. */
  readonly #resources = new Map<string, ApiResource>();
  #process: ChildProcess | undefined;

  private constructor(machine: Machine, port: number, etcdUrl: string) {
    this.machine = machine;
    this.url = `https://${machine.address}:${port}`;
    this.etcdUrl = etcdUrl;
    this.#directory = mkdtempSync(`${machine.directory}/kubernetes-`);
    this.kubeconfig = `${this.#directory}/kubeconfig`;
    this.caFile = `${this.#directory}/apiserver.crt`;
  }

  /** Starts an empty cluster, by default on a free port. It ends with its machine. */
  static async up(machine: Machine, port?: number): Promise<ApiServer> {
    const etcdUrl = `http://127.0.0.1:${await freePort()}`;
    const server = new ApiServer(machine, port ?? (await freePort()), etcdUrl);
    const etcd = [
      `${PROGRAMS}/etcd`,
      `--data-dir=${server.#directory}/etcd`,
      `--listen-client-urls=${etcdUrl}`,
      `--advertise-client-urls=${etcdUrl}`,
      "--listen-peer-urls=http://127.0.0.1:0",
      "--unsafe-no-fsync",
    ];
    machine.spawn(etcd, "etcd", { GOGC: "400" });
    server.#writeCredentials();
    await server.start();
    return server;
  }

  #writeCredentials(): void {
    const { privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
    const keyPem = privateKey.export({ type: "sec1", format: "pem" });
    writeFileSync(`${this.#directory}/accounts.key`, keyPem);
    writeFileSync(`${this.#directory}/users.csv`, `${this.adminToken},admin,1,system:masters`);
    const cluster = { server: this.url, "certificate-authority": this.caFile };
    const kubeconfig = {
      apiVersion: "v1",
      kind: "Config",
      "current-context": "lab",
      clusters: [{ name: "lab", cluster }],
      users: [{ name: "admin", user: { token: this.adminToken } }],
      contexts: [{ name: "lab", context: { cluster: "lab", user: "admin" } }],
    };
    writeFileSync(this.kubeconfig, JSON.stringify(kubeconfig));
  }

  /** Starts the API server after `kill`, with the same objects, port and certificate. */
  async start(): Promise<void> {
    const command = [
      `${PROGRAMS}/kube-apiserver`,
      `--etcd-servers=${this.etcdUrl}`,
      `--cert-dir=${this.#directory}`,
      `--bind-address=${this.machine.address}`,
      `--advertise-address=${this.machine.address}`,
      `--secure-port=${new URL(this.url).port}`,
      "--authorization-mode=RBAC",
      `--token-auth-file=${this.#directory}/users.csv`,
      `--service-cluster-ip-range=${SERVICE_RANGE}`,
      "--service-account-issuer=https://kubernetes.default.svc.cluster.local",
      `--service-account-key-file=${this.#directory}/accounts.key`,
      `--service-account-signing-key-file=${this.#directory}/accounts.key`,
      "--endpoint-reconciler-type=none",
      "--enable-priority-and-fairness=false",
      `--runtime-config=${UNUSED_APIS.map((group) => `${group}/v1=false`)}`,
      // These need a controller, or an API that is off.
      "--disable-admission-plugins=ServiceAccount,DefaultStorageClass,PersistentVolumeClaimResize",
    ];
    this.#process = this.machine.spawn(command, "kubernetes", { GOGC: "400" });
    await untilStarted(this.#process, `${this.machine.directory}/kubernetes.log`, async () => {
      if (!(await this.fetch("GET", "/readyz")).ok) return false;
      return (await this.fetch("GET", "/api/v1/namespaces/default")).ok;
    });
  }

  /** Kills the API server. etcd continues to run. */
  async kill(): Promise<void> {
    if (this.#process !== undefined) await stopProcess(this.#process);
  }

  /** Sends a request as the administrator. */
  fetch(method: string, path: string, body?: object, type = "application/json"): Promise<Response> {
    return this.machine.fetch(this.url + path, {
      method,
      headers: { authorization: `Bearer ${this.adminToken}`, "content-type": type },
      tls: { ca: readFileSync(this.caFile, "utf8") },
      ...(body && { body: JSON.stringify(body) }),
    });
  }

  /** Like `fetch`, but returns the JSON body. Throws unless the status is 2xx. */
  async request<T = KubeObject>(method: string, path: string, body?: object, type?: string) {
    const response = await this.fetch(method, path, body, type);
    if (response.ok) return (await response.json()) as T;
    throw new Error(`${method} ${path}: ${response.status} ${await response.text()}`);
  }

  /** Server-side apply, in order. A `status` goes to the status subresource. Throws on a rejection. */
  async apply(manifest: Manifest, { isDryRun = false } = {}): Promise<void> {
    const query = `?fieldManager=test&force=true${isDryRun ? "&dryRun=All" : ""}`;
    for (const { status, ...object } of readManifest(manifest)) {
      const path = (await this.pathOf(object)) + query;
      await this.request("PATCH", path, object, "application/apply-patch+yaml");
      if (status && !isDryRun) await this.setStatus(object, status);
    }
  }

  /** Merges fields into the object's status. */
  async setStatus(object: KubeObject, status: unknown): Promise<void> {
    const path = `${await this.pathOf(object)}/status`;
    await this.request("PATCH", path, { status }, "application/merge-patch+json");
  }

  async get<T = KubeObject>(object: KubeObject): Promise<T> {
    return this.request<T>("GET", await this.pathOf(object));
  }

  /** Ignores missing objects. With a grace period, a pod on a node stays until a second call without one. */
  async delete(manifest: Manifest, gracePeriodSeconds = 0): Promise<void> {
    for (const object of readManifest(manifest)) {
      const response = await this.fetch("DELETE", await this.pathOf(object), {
        gracePeriodSeconds,
      });
      const text = await response.text();
      if (!response.ok && response.status !== 404) throw new Error(`cannot delete: ${text}`);
    }
  }

  async createNamespace(name: string, labels: Readonly<Record<string, string>> = {}) {
    await this.apply({ apiVersion: "v1", kind: "Namespace", metadata: { name, labels } });
  }

  /** Issues a token for a day. `spec` has further fields of a TokenRequest. */
  async createToken(namespace: string, account: string, spec: object = {}): Promise<string> {
    const path = `/api/v1/namespaces/${namespace}/serviceaccounts/${account}/token`;
    const body = { spec: { expirationSeconds: 86_400, ...spec } };
    return (await this.request<{ status: { token: string } }>("POST", path, body)).status.token;
  }

  /** The object's URL path. Waits until the API server serves a new CRD's kind. */
  async pathOf({ apiVersion, kind, metadata }: KubeObject): Promise<string> {
    const base = apiVersion === "v1" ? "/api/v1" : `/apis/${apiVersion}`;
    const key = `${apiVersion} ${kind}`;
    const discover = async () => {
      const response = await this.fetch("GET", base);
      if (!response.ok) return undefined;
      const { resources } = (await response.json()) as { resources: ApiResource[] };
      return resources.find((listed) => listed.kind === kind && !listed.name.includes("/"));
    };
    const resource =
      this.#resources.get(key) ?? (await eventually(`${key} is served`, discover, 30_000));
    this.#resources.set(key, resource);
    const scope = resource.namespaced ? `/namespaces/${metadata.namespace ?? "default"}` : "";
    return `${base}${scope}/${resource.name}/${metadata.name}`;
  }
}

function readManifest(manifest: Manifest): readonly KubeObject[] {
  if (typeof manifest !== "string") return [manifest].flat();
  return parseAllDocuments(manifest).flatMap((document) => {
    if (document.errors.length > 0) throw document.errors[0];
    return document.toJS() ?? [];
  });
}
