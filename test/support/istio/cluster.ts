// A cluster with Istio on host c. This class does the kubelet's work: it runs the pods' programs, and
// reports their states in the kubelet's order. See docs/development/istio-lab.md.
import type { ChildProcess } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { runOrThrow } from "#cli/demo/lab/shell.ts";
import { ADDRESS, eventually, type Hosts } from "#test/support/hosts/hosts.ts";
import { ApiServer } from "./api-server.ts";
import { ECHO_PORTS } from "./echo-protocols.ts";
import { EndpointSlices } from "./endpoint-slices.ts";
import { ISTIO, type Istiod, readRoots, startIstiod } from "./istiod.ts";
import { onHost, stopProcess, untilStarted } from "./machine.ts";
import {
  hasApp,
  hasSidecar,
  type Labels,
  type Pod,
  type PodTemplate,
  podLabels,
  podObject,
  podStatus,
} from "./pod.ts";
import { createPodNetwork, NODE, PROXY_UID, Sandbox } from "./sandbox.ts";
import { readBootstrapTemplate, STOCK_ENVOY_FILTERS } from "./stock-envoy.ts";
import { startCni, ZTUNNEL } from "./ztunnel.ts";

export const POD_UID = 62_450;
const ROOTS_FILE = "var/run/secrets/istio/root-cert.pem";
const ISTIO_INIT = `istio-iptables -p 15001 -z 15006 -u ${PROXY_UID} -m REDIRECT -i * -b * -d 15090,15021,15020 --redirect-dns`;

/** Resolves when echo-server.ts listens. */
export function untilListening(app: ChildProcess, logFile: string): Promise<void> {
  const line = `process ${app.pid} listens`;
  return untilStarted(app, logFile, async () => readFileSync(logFile, "utf8").includes(line));
}

export class Cluster {
  readonly api: ApiServer;
  readonly istiod: Istiod;
  readonly slices: EndpointSlices;
  readonly pods = new Set<Pod>();
  /** Further variables for the proxies that start from now on. */
  proxyEnv: Labels = {};
  readonly #hosts: Hosts;
  readonly #cacerts: string;
  #cni: ReturnType<typeof startCni> | undefined;
  #podCount = 0;

  private constructor(hosts: Hosts, api: ApiServer, istiod: Istiod, cacerts: string) {
    this.#hosts = hosts;
    this.#cacerts = cacerts;
    this.api = api;
    this.istiod = istiod;
    this.slices = new EndpointSlices(api);
  }

  /** `cacerts` is istiod's CA, from `opensslCa`, or "" for a self-signed one. Without `hasAmbient`, istiod supports only sidecars. */
  static async up(hosts: Hosts, cacerts: string, hasAmbient: boolean): Promise<Cluster> {
    await createPodNetwork(hosts);
    await hosts.nodeProgram(`${import.meta.dir}/echo-server.ts`);
    hosts.publicDir.copy((await runOrThrow(["bash", "test/peers/envoy"])).trim(), "envoy");
    hosts.publicDir.copy(`${ISTIO}/pilot-agent`, "pilot-agent");
    writeFileSync(`${hosts.directory}/envoy_bootstrap.json`, readBootstrapTemplate());
    const api = await ApiServer.up(onHost(hosts, "c"), 6443);
    await api.apply({ apiVersion: "v1", kind: "Node", metadata: { name: NODE } });
    const istiod = await startIstiod(api, {
      cacerts,
      meshConfig: { accessLogFile: "access.log" },
      ...(hasAmbient && { gatewayApiKinds: ["GatewayClass", "Gateway", "HTTPRoute"] }),
      env: {
        PILOT_ENABLE_AMBIENT: `${hasAmbient}`,
        CA_TRUSTED_NODE_ACCOUNTS: "istio-system/ztunnel",
        // The listeners for other networks need Istio's build of Envoy.
        AMBIENT_ENABLE_MULTI_NETWORK_WAYPOINT: "false",
      },
    });
    await istiod.enableValidation();
    if (hasAmbient) await api.apply(STOCK_ENVOY_FILTERS);
    return new Cluster(hosts, api, istiod, cacerts);
  }

  /** Replaces files of istiod's CA, restarts it, and updates the pods' volumes with its roots. */
  async updateCacerts(files: Readonly<Record<string, string>>): Promise<void> {
    for (const [name, pem] of Object.entries(files)) writeFileSync(`${this.#cacerts}/${name}`, pem);
    await this.istiod.restart();
    const roots = readFileSync(`${this.#cacerts}/root-cert.pem`, "utf8");
    await eventually(
      "istiod publishes the roots",
      async () => (await readRoots(this.api)) === roots,
      60_000,
    );
    for (const { sandbox } of this.pods) await sandbox.mount({ [ROOTS_FILE]: roots });
    await this.istiod.enableValidation();
  }

  /** Adds a Service with the app's ports, for the pods whose label `app` is its name. */
  async addService(namespace: string, name: string, labels: Labels = {}): Promise<void> {
    const ports = ECHO_PORTS.map(({ name, port }) => ({ name, port, targetPort: name }));
    const spec = { selector: { app: name }, ports };
    await this.api.apply({
      apiVersion: "v1",
      kind: "Service",
      metadata: { name, namespace, labels },
      spec,
    });
    await this.slices.reconcile();
  }

  /** Adds a waypoint's Gateway, Service and a pod. istiod writes the Gateway's status. */
  async addWaypoint(namespace: string, name: string): Promise<Pod> {
    await this.api.apply(`
apiVersion: v1
kind: Service
metadata:
  name: ${name}
  namespace: ${namespace}
  labels:
    gateway.istio.io/managed: istio.io-mesh-controller
    gateway.networking.k8s.io/gateway-name: ${name}
spec:
  selector: { gateway.networking.k8s.io/gateway-name: ${name} }
  ports:
    - { name: status-port, port: 15021, appProtocol: tcp }
    - { name: mesh, port: 15008, appProtocol: hbone }
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: { name: ${name}, namespace: ${namespace} }
spec:
  gatewayClassName: istio-waypoint
  listeners: [{ name: mesh, port: 15008, protocol: HBONE }]`);
    const labels = { "gateway.networking.k8s.io/gateway-name": name };
    return this.addPod({ namespace, app: name, mode: "waypoint", labels });
  }

  /** Resolves when the pod is ready in its EndpointSlices. Its logs are `NAME` and `NAME-proxy`. */
  async addPod(template: PodTemplate): Promise<Pod> {
    const { namespace, app, mode, account = app } = template;
    if (mode === "ambient" && this.#cni === undefined)
      throw new Error("an ambient pod needs ztunnel: set IRONMESH_ZTUNNEL");
    const index = ++this.#podCount;
    const sandbox = new Sandbox(this.#hosts, index);
    const pod: Pod = { ...template, name: `${app}-${index}`, account, sandbox, containers: [] };
    const metadata = { name: account, namespace };
    await this.api.apply([{ apiVersion: "v1", kind: "ServiceAccount", metadata }, podObject(pod)]);
    this.pods.add(pod);
    await sandbox.create(namespace);
    if (mode === "ambient") await this.#enrol(pod);
    await this.setReady(pod, false);
    if (mode === "ztunnel") await this.#startZtunnel(pod);
    if (mode === "waypoint" || hasSidecar(pod)) await this.#startEnvoy(pod);
    if (hasApp(pod)) await this.#startApp(pod);
    await this.setReady(pod, true);
    return pod;
  }

  /** Reports the result of the readiness probe. */
  async setReady(pod: Pod, isReady: boolean): Promise<void> {
    await this.api.setStatus(podObject(pod), podStatus(pod, "Running", isReady));
    await this.slices.reconcile();
  }

  /** Terminates a pod gracefully. As with a preStop hook, it serves for `preStopMs` after `untilRemoved`. */
  async deletePod(
    pod: Pod,
    preStopMs = 2_000,
    untilRemoved?: () => Promise<unknown>,
  ): Promise<void> {
    await this.api.delete(podObject(pod), 30);
    // The injector gives each sidecar this preStop hook.
    const drain = hasSidecar(pod) && pod.sandbox.run(["curl", "-fsXPOST", "127.0.0.1:15020/drain"]);
    await Promise.all([this.slices.reconcile(), drain]);
    await untilRemoved?.();
    await Bun.sleep(preStopMs);
    for (const container of pod.containers.toReversed()) await stopProcess(container, "SIGTERM");
    await pod.sandbox.disconnect();
    await this.api.setStatus(podObject(pod), podStatus(pod, "Succeeded", false));
    if (pod.mode === "ambient") await this.#cni?.remove(pod);
    await this.api.delete(podObject(pod));
    await this.slices.reconcile();
    pod.sandbox.remove();
    this.pods.delete(pod);
  }

  /** The pod with this name, or the oldest pod of this app. */
  pod(name: string): Pod {
    const found = [...this.pods].find((pod) => pod.name === name || pod.app === name);
    if (found === undefined) throw new Error(`no pod or app named ${name}`);
    return found;
  }

  /** Removes the pods. The control plane ends with the hosts. */
  down(): void {
    this.#cni?.stop();
    for (const { sandbox } of this.pods) sandbox.remove();
  }

  async #enrol(pod: Pod): Promise<void> {
    await this.#cni?.add(pod);
    const patch = { metadata: { annotations: { "ambient.istio.io/redirection": "enabled" } } };
    const path = await this.api.pathOf(podObject(pod));
    await this.api.request("PATCH", path, patch, "application/merge-patch+json");
  }

  async #startApp({ name, sandbox, containers }: Pod): Promise<void> {
    const { directory } = this.#hosts;
    const app = sandbox.spawn(["node", `${directory}/echo-server.mjs`, name], {
      uid: POD_UID,
      log: name,
    });
    containers.push(app);
    await untilListening(app, `${directory}/${name}.log`);
  }

  async #startZtunnel(pod: Pod): Promise<void> {
    const socket = `${pod.sandbox.directory}/zds.sock`;
    const istiod = `https://${ADDRESS.c}:${this.istiod.secureXdsPort}`;
    this.#cni = startCni(socket);
    const env = {
      INPOD_UDS: socket,
      NODE_NAME: NODE,
      XDS_ADDRESS: istiod,
      CA_ADDRESS: istiod,
      ISTIO_META_ENABLE_HBONE: "true",
    };
    await Promise.all([
      this.#startProxy(pod, [`${ZTUNNEL}`, "proxy"], 0, env),
      this.#cni.untilConnected(),
    ]);
  }

  async #startEnvoy(pod: Pod): Promise<void> {
    const { directory } = this.#hosts;
    const agent = `${directory}/pilot-agent`;
    if (hasSidecar(pod)) await pod.sandbox.run([agent, ...ISTIO_INIT.split(" ")]);
    const role = hasSidecar(pod) ? "sidecar" : "waypoint";
    const command = [agent, "proxy", role, "--domain", `${pod.namespace}.svc.cluster.local`];
    await this.#startProxy(pod, command, PROXY_UID, {
      PROXY_CONFIG: JSON.stringify({
        discoveryAddress: `${ADDRESS.c}:${this.istiod.secureXdsPort}`,
        binaryPath: `${directory}/envoy`,
        proxyBootstrapTemplatePath: `${directory}/envoy_bootstrap.json`,
        concurrency: 1,
        terminationDrainDuration: "1s",
      }),
      CLOUD_PLATFORM: "none",
      ISTIO_META_CLUSTER_ID: "Kubernetes",
      ISTIO_META_NODE_NAME: NODE,
      ISTIO_META_DNS_CAPTURE: `${hasSidecar(pod)}`,
      ISTIO_META_ENABLE_HBONE: `${pod.mode !== "sidecar"}`,
    });
  }

  async #startProxy(pod: Pod, command: readonly string[], uid: number, env: Labels): Promise<void> {
    const { name, namespace, account, sandbox } = pod;
    const token = await this.api.createToken(namespace, account, {
      audiences: ["istio-ca"],
      boundObjectRef: { apiVersion: "v1", kind: "Pod", name },
    });
    const labels = Object.entries(podLabels(pod)).map(([key, value]) => `${key}="${value}"`);
    await sandbox.mount({
      "var/run/secrets/tokens/istio-token": token,
      [ROOTS_FILE]: await readRoots(this.api),
      "etc/istio/pod/labels": labels.join("\n"),
    });
    const identity = { POD_NAME: name, POD_NAMESPACE: namespace, SERVICE_ACCOUNT: account };
    const log = `${name}-proxy`;
    const proxy = sandbox.spawn(command, {
      uid,
      log,
      env: { ...identity, INSTANCE_IP: sandbox.address, ...env, ...this.proxyEnv },
    });
    pod.containers.push(proxy);
    const probe = ["curl", "-fsm5", "http://127.0.0.1:15021/healthz/ready"];
    await untilStarted(proxy, `${this.#hosts.directory}/${log}.log`, () =>
      sandbox.run(probe).then(() => true),
    );
  }
}
